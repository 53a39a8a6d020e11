package undo

import (
	"bytes"
	"cmp"
	"encoding/json/v2"
	"iter"
	"slices"
)

// These begin the keys and values that kube-apiserver stores.
const (
	defaultKeyPrefix = "/registry/"
	protobufPrefix   = "k8s\x00"
	encryptedPrefix  = "k8s:enc:"
	// cborPrefix is the tag for self-described CBOR (RFC 8949, 3.4.6), which others use too.
	cborPrefix = "\xd9\xd9\xf7"
)

// isObject reports whether d's key is an object of Kubernetes. A control plane may have any
// --etcd-prefix, so the values count too.
func isObject(d Difference) bool {
	return bytes.HasPrefix(d.Key, []byte(defaultKeyPrefix)) || isObjectValue(d.Then.Value) || isObjectValue(d.Now.Value)
}

func isObjectValue(value []byte) bool {
	switch {
	case bytes.HasPrefix(value, []byte(protobufPrefix)), bytes.HasPrefix(value, []byte(encryptedPrefix)):
		return true
	case !bytes.Contains(value, []byte("apiVersion")):
		return false
	case bytes.HasPrefix(value, []byte(cborPrefix)):
		return true
	}
	var meta struct {
		APIVersion string `json:"apiVersion"`
		Kind       string `json:"kind"`
	}
	return json.Unmarshal(value, &meta) == nil && meta.APIVersion != "" && meta.Kind != ""
}

// object is a write to an object of Kubernetes.
type object struct {
	// created is the revision that created the object, and position its place in Plan.differences.
	created, position int64
}

// addObject records d, which must be the next to be added to p.differences.
func (p *Plan) addObject(d Difference) error {
	position, err := p.differences.Position()
	p.objects = append(p.objects, object{cmp.Or(d.Then.CreateRevision, d.Now.CreateRevision), position})
	return err
}

// objectBatches yields the writes to objects of Kubernetes.
//
// Each gets a transaction of its own. The clients of Kubernetes resume a watch after the last
// revision that they have seen, so they would miss further changes in that revision.
//
// They come in the order in which the objects were created. That puts a namespace before its
// objects, a definition before its custom resources, and usually an owner before its dependents,
// which the garbage collector would otherwise delete again.
func (p *Plan) objectBatches() iter.Seq2[[]Difference, error] {
	return func(yield func([]Difference, error) bool) {
		slices.SortStableFunc(p.objects, func(a, b object) int { return cmp.Compare(a.created, b.created) })
		for _, o := range p.objects {
			d, err := p.differences.At(o.position)
			if !yield([]Difference{d}, err) || err != nil {
				return
			}
		}
	}
}
