package undo

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
)

// newestKeys is how many of a directory's newest keys are searched for an object of one resource.
// The search nearly always ends at the first, and the answer has no values.
const newestKeys = 100

// encryption is the part of a stored value that names its key, such as "k8s:enc:aescbc:v1:key1:".
// It is empty for a value that kube-apiserver has not encrypted.
type encryption string

func encryptionOf(value []byte) encryption {
	if !bytes.HasPrefix(value, []byte(encryptedPrefix)) {
		return ""
	}
	// The fields are k8s, enc, the provider, its version, the key's name, and the ciphertext.
	fields := bytes.SplitAfterN(value, []byte(":"), 6)
	return encryption(value[:len(value)-len(fields[len(fields)-1])])
}

func (e encryption) String() string {
	if e == "" {
		return "not encrypted"
	}
	return fmt.Sprintf("encrypted with %.200q", strings.TrimSuffix(string(e), ":"))
}

// EncryptionError says that kube-apiserver may be unable to read a value that the plan puts back.
// One such value fails every list of its resource.
type EncryptionError struct {
	Key []byte
	// LiveKey is the live key that is encrypted otherwise. It is nil if no live key tells.
	LiveKey    []byte
	then, live encryption
}

// Error names both keys, and how they are encrypted.
func (e *EncryptionError) Error() string {
	saved := fmt.Sprintf("the saved value of %.200q is %s", e.Key, e.then)
	switch {
	case e.LiveKey == nil:
		return saved + ", and no live object of its resource shows that kube-apiserver still has that key"
	case bytes.Equal(e.LiveKey, e.Key):
		return fmt.Sprintf("%s, but the live one is %s", saved, e.live)
	}
	return fmt.Sprintf("%s, but the live %.200q is %s", saved, e.LiveKey, e.live)
}

// CheckEncryption returns an *EncryptionError unless each value that the plan puts back is
// encrypted like the live ones, or like them not at all.
//
// A key that exists is judged by its own value. A missing one is judged by the last object of its
// resource that was written, because encryption is configured for each resource. If the resource
// has no live object, some other live value that was read must use the same key.
func (p *Plan) CheckEncryption(ctx context.Context, live Keyspace) error {
	w := witnesses{live: live, known: map[place]witness{}}
	inUse := map[encryption]bool{"": true}
	unproven := map[encryption][]byte{}
	for batch, err := range p.objectBatches() {
		if err != nil {
			return err
		}
		d := batch[0]
		seen := witness{d.Key, encryptionOf(d.Now.Value)}
		if d.Action == Recreate {
			seen, err = w.find(ctx, d.Key)
			if err != nil {
				return err
			}
		}

		switch then := encryptionOf(d.Then.Value); {
		case seen.key == nil:
			unproven[then] = d.Key
		case d.Action != Delete && seen.encryption != then:
			return &EncryptionError{Key: d.Key, LiveKey: seen.key, then: then, live: seen.encryption}
		default:
			inUse[seen.encryption] = true
		}
	}
	for _, then := range slices.Sorted(maps.Keys(unproven)) {
		if !inUse[then] {
			return &EncryptionError{Key: unproven[then], then: then}
		}
	}
	return nil
}

// witness is a live key that shows how its resource is encrypted. key is nil if there is none.
type witness struct {
	key        []byte
	encryption encryption
}

// place stands for the keys below a directory that have the given number of slashes.
type place struct {
	directory string
	depth     int
}

// witnesses finds the witness of a missing key, and asks about each place only once.
type witnesses struct {
	live  Keyspace
	known map[place]witness
}

// find looks in key's directory, and then in the one above it. An object's key is either
// PREFIX/RESOURCE/NAME or PREFIX/RESOURCE/NAMESPACE/NAME, and the prefix is not known.
func (w witnesses) find(ctx context.Context, key []byte) (found witness, err error) {
	rest, depth := string(key), bytes.Count(key, []byte("/"))
	for range min(depth, 2) {
		rest = rest[:strings.LastIndex(rest, "/")]
		at := place{rest + "/", depth}
		if _, isKnown := w.known[at]; !isKnown {
			w.known[at], err = w.newest(ctx, at)
		}
		found = w.known[at]
		if found.key != nil || err != nil {
			break
		}
	}
	return found, err
}

// newest returns the key of a place that was written last.
func (w witnesses) newest(ctx context.Context, at place) (witness, error) {
	keys := mvccwire.PrefixRange([]byte(at.directory))
	r, err := w.live.Range(ctx, &pb.RangeRequest{
		Key: keys.Key, RangeEnd: keys.End, KeysOnly: true, Limit: newestKeys,
		SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND,
	})
	if err != nil {
		return witness{}, err
	}
	for _, kv := range r.Kvs {
		if bytes.Count(kv.Key, []byte("/")) != at.depth {
			continue
		}
		pair, err := livePair(ctx, w.live, kv.Key)
		if err != nil || exists(pair) {
			return witness{kv.Key, encryptionOf(pair.Value)}, err
		}
	}
	return witness{}, nil
}
