package undo

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"regexp"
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

// encryptionPattern matches "k8s:enc:", the provider, its version and the key's name. Nothing marks
// the end of a name that has colons itself, as those of k3s do. So the pattern goes on while the
// fields look like text, which once in several hundred values takes a bit of the ciphertext along.
var encryptionPattern = regexp.MustCompile(`^` + encryptedPrefix + `(?:[^:]*:){0,3}(?:[\w.+-]{1,64}:)*`)

func encryptionOf(value []byte) encryption { return encryption(encryptionPattern.Find(value)) }

// isLike reports whether e and other may name the same key. Either may end in a bit of ciphertext.
func (e encryption) isLike(other encryption) bool {
	if e == "" || other == "" {
		return e == other
	}
	return strings.HasPrefix(string(e), string(other)) || strings.HasPrefix(string(other), string(e))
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
		case d.Action != Delete && !seen.encryption.isLike(then):
			return &EncryptionError{Key: d.Key, LiveKey: seen.key, then: then, live: seen.encryption}
		default:
			inUse[seen.encryption] = true
		}
	}
	for _, then := range slices.Sorted(maps.Keys(unproven)) {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(inUse)), then.isLike) {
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
