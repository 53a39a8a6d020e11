package undo_test

import (
	"cmp"
	"slices"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
)

func TestEachObjectOfKubernetesGetsItsOwnRevision(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		for _, c := range []struct {
			prefix, value string
			transactions  int
		}{
			{"/registry/pods/", "v", 2},
			{"/protobuf/", "k8s\x00\n\x09\n\x02v1\x12\x03Pod", 2},
			{"/encrypted/", "k8s:enc:aescbc:v1:key1:\x01", 2},
			{"/cbor/", "\xd9\xd9\xf7\xa2\x44kind\x43Pod\x4aapiVersion\x42v1", 2},
			{"/json/", `{"kind":"Pod","apiVersion":"v1"}` + "\n", 2},
			{"/other/cbor/", "\xd9\xd9\xf7\x01", 1},
			{"/other/json/", `{"template":{"kind":"Pod","apiVersion":"v1"}}`, 1},
			{"/other/text/", "k8s is short for Kubernetes", 1},
		} {
			k.put(c.prefix+"a", c.value, 0)
			k.put(c.prefix+"b", c.value, 0)
			recreation, deletion := backTo(k.pairs(c.prefix), undo.Prefixes(c.prefix)), backTo(nil, undo.Prefixes(c.prefix))
			deletion.DeleteNewer = true
			for _, q := range []undo.Request{deletion, recreation} {
				plan := k.plan(q)
				announced, err := plan.Transactions()
				testenv.Must(t, err)
				done, err := k.apply(plan)
				if err != nil || done.Keys != 2 || done.Transactions != c.transactions || announced != c.transactions {
					t.Errorf("%s: %v was announced as %d transactions: %+v, %v", c.prefix, plan.Counts, announced, done, err)
				}
			}
		}
	})
}

func TestObjectsReturnInTheOrderOfTheirCreation(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		keys := []string{"/p/namespaces/shop", "/p/deployments/shop/web", "/p/replicasets/shop/web", "/p/pods/shop/web"}
		for _, key := range keys {
			k.put(key, "k8s\x00", 0)
		}
		// The value is larger than the buffer of the plan's file.
		k.put(keys[1], "k8s\x00"+string(make([]byte, 10_000)), 0)
		saved := k.pairs("")
		for _, key := range keys {
			k.delete(key)
		}
		_, err := k.apply(k.plan(backTo(saved, undo.All())))
		testenv.Must(t, err)

		var written []string
		byRevision := func(a, b mvccwire.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) }
		for _, pair := range slices.SortedFunc(slices.Values(k.pairs("")), byRevision) {
			written = append(written, string(pair.Key))
		}
		if !slices.Equal(written, keys) {
			t.Errorf("the objects were written in the order %q", written)
		}
	})
}
