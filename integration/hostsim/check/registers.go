package check

import (
	"fmt"
	"sort"

	"flotilla/kv"
)

// Registers checks that the operations on each key of one group are linearizable. Revisions give
// the order of the writes, so one rule is enough: no answer may be older than the operation's
// minIndex. The minIndex is the latest revision of the key that any client had seen when the
// operation began.
//
// Put and Removed record what the log has really done to a key. A client calls MinIndex when it
// begins an operation, and passes the result with the answer to Wrote, Found or NotFound. Those
// check the answer, and raise the key's minIndex.
type Registers struct {
	keys map[string]*register
}

// register is one key.
type register struct {
	versions []version
	// minIndex is the latest version that a client has seen.
	minIndex kv.Revision
}

// version is a key's value from a revision on. A key begins absent at revision 0.
type version struct {
	revision kv.Revision
	value    uint64 // the hash of the value (Sum), or 0 when absent
	absent   bool
}

func (c *Registers) key(key []byte) *register {
	r := c.keys[string(key)]
	if r == nil {
		r = &register{versions: []version{{absent: true}}}
		set(&c.keys, string(key), r)
	}
	return r
}

// Begin records the initial value of a key in an imported group.
func (c *Registers) Begin(key, value []byte, at kv.Revision) {
	*c.key(key) = register{versions: []version{{revision: at, value: Sum(value)}}, minIndex: at}
}

// Put records a write that took effect. Call Put and Removed in log order.
func (c *Registers) Put(key, value []byte, at kv.Revision) {
	r := c.key(key)
	r.versions = append(r.versions, version{revision: at, value: Sum(value)})
}

// Removed records a delete.
func (c *Registers) Removed(key []byte, at kv.Revision) {
	r := c.key(key)
	r.versions = append(r.versions, version{revision: at, absent: true})
}

// MinIndex returns the latest revision of key that any client has seen. It is the minIndex for an
// operation that begins now.
func (c *Registers) MinIndex(key []byte) kv.Revision { return c.key(key).minIndex }

// Wrote checks the answer to a write that took effect at revision. minIndex is the key's minIndex
// when the write began.
func (c *Registers) Wrote(key []byte, minIndex, revision kv.Revision) error {
	r := c.key(key)
	if i := r.find(revision); i < 0 {
		return fmt.Errorf("a write of %q is answered with revision %d, at which nobody wrote it", key, revision)
	}
	if revision <= minIndex {
		return fmt.Errorf("a write of %q at revision %d began after revision %d was known", key, revision, minIndex)
	}
	r.minIndex = max(r.minIndex, revision)
	return nil
}

// Found checks the answer to a linearizable read. With a nil value, it checks the revision that a
// conditional write reports in a conflict.
func (c *Registers) Found(key []byte, minIndex, revision kv.Revision, value []byte) error {
	r := c.key(key)
	i := r.find(revision)
	switch {
	case i < 0 || r.versions[i].absent || (value != nil && r.versions[i].value != Sum(value)):
		return fmt.Errorf("a read of %q finds revision %d with a value that was never written there", key, revision)
	case revision < minIndex:
		return fmt.Errorf("a stale read: %q was found at revision %d after revision %d was known", key, revision, minIndex)
	}
	r.minIndex = max(r.minIndex, revision)
	return nil
}

// NotFound checks that a key which was found absent has been absent at some revision from minIndex
// on.
func (c *Registers) NotFound(key []byte, minIndex kv.Revision) error {
	r := c.key(key)
	for i := r.indexFrom(minIndex); i < len(r.versions); i++ {
		if v := r.versions[i]; v.absent {
			r.minIndex = max(r.minIndex, v.revision)
			return nil
		}
	}
	return fmt.Errorf("a stale read: %q was not found, and has always been there since revision %d, which was known",
		key, minIndex)
}

// Stale checks the answer to a stale read. It may be old, but must have been true at some time.
func (c *Registers) Stale(key []byte, revision kv.Revision, value []byte) error {
	r := c.key(key)
	if i := r.find(revision); i < 0 || r.versions[i].absent || r.versions[i].value != Sum(value) {
		return fmt.Errorf("a stale read of %q finds revision %d with a value that was never written there",
			key, revision)
	}
	return nil
}

// indexFrom returns the position of the first version at or after revision.
func (r *register) indexFrom(revision kv.Revision) int {
	return sort.Search(len(r.versions), func(i int) bool {
		return r.versions[i].revision >= revision
	})
}

// find returns the position of the version at revision, -1 when there is none.
func (r *register) find(revision kv.Revision) int {
	if i := r.indexFrom(revision); i < len(r.versions) && r.versions[i].revision == revision && revision > 0 {
		return i
	}
	return -1
}
