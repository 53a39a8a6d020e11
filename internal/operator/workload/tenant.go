package workload

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stampBytes is the length of the timestamp that begins each value. It says when the value was
// generated.
const stampBytes = 8

// tenant generates and checks the load on one keyspace, or on one etcd. It remembers enough of the
// acknowledged writes to check reads and watch events, in memory that grows only with the number
// of keys:
//   - For each key it keeps the revision and a checksum of the latest write, to check reads.
//   - For each resource it keeps a summary of all writes, to check the events. A resource is a key
//     prefix, as in Kubernetes.
//
// mix has the parameters of the load. Keys have numbers. Those below Mix.Keys are stored before the
// load begins, and are then only updated. Requests of the kind Create take the later numbers, and
// Delete removes those keys again. Key n belongs to resource n modulo Mix.Resources.
//
// Writes to one key may overlap, and the one with the highest revision counts. A write that failed
// may still be applied at any later time. So its key and its resource are uncertain from then on,
// which means that their exact content cannot be checked.
type tenant struct {
	Tenant
	index   int
	load    *Load
	mix     *Mix
	prefix  string
	streams []*stream
	leases  leases

	// calls, updates and creates count requests, and select the next connection, the next key to
	// update and the next key to create. growth is the bytes that chargeGrowth has counted.
	calls, updates, creates, growth atomic.Int64
	// firstWrongAnswer is the error for the first answer that contradicts the acknowledged writes.
	firstWrongAnswer atomic.Pointer[error]

	mu sync.Mutex
	// stored has the versions of the keys below Mix.Keys, and created those of the later keys.
	stored       []version
	created      map[int]version
	deletable    []int     // the created keys, oldest first
	written      []summary // for each resource, the writes since the watches began
	failedWrites []int64   // for each resource, the number of failed writes
	// revision is that of the latest write. compactAt is the value that revision had when the last
	// Compact was sent, and is where the next one compacts.
	revision, compactAt int64
}

// version is the latest acknowledged write of a key.
type version struct {
	revision  int64
	checksum  uint32
	uncertain bool
}

// summary condenses a set of writes, or their events, in a way that does not depend on their order.
// It has their number, their highest revision, and a sum over their revisions and checksums. A
// watch has seen exactly the writes of its resource if the summary of its events equals that of
// the writes.
type summary struct {
	count, latest int64
	digest        uint64
}

func (s *summary) add(v version) {
	s.count++
	s.latest = max(s.latest, v.revision)
	s.digest += uint64(v.revision) * (uint64(v.checksum) + 1)
}

func versionOf(key, value []byte, revision int64) version {
	return version{revision: revision, checksum: crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, value)}
}

func newTenant(l *Load, given Tenant) *tenant {
	mix := &l.cfg.Mix
	return &tenant{
		Tenant:       given,
		load:         l,
		mix:          mix,
		prefix:       l.cfg.Prefix + given.Subprefix,
		stored:       make([]version, mix.Keys),
		created:      map[int]version{},
		index:        len(l.tenants),
		written:      make([]summary, mix.Resources),
		failedWrites: make([]int64, mix.Resources),
	}
}

// prepare readies the load. It opens each connection by using it once, stores the initial keys, and
// starts the watches.
func (t *tenant) prepare(ctx context.Context) error {
	for i := range t.Conns {
		// Each read goes to the next connection, so this loop uses them all. Only the revision from
		// the last read is kept, so the others can be serializable.
		r, err := t.read(ctx, &pb.RangeRequest{Key: t.key(0), Serializable: i < len(t.Conns)-1})
		if err != nil {
			return err
		}
		t.revision = r.GetHeader().GetRevision()
	}

	// Store as many keys in one transaction as fit into batchBytes, from 1 to batchKeys.
	batch := min(max(batchBytes/(t.mix.ValueBytes+1), 1), batchKeys)
	for from := 0; from < t.mix.Keys && ctx.Err() == nil; from += batch {
		if err := t.store(context.WithoutCancel(ctx), from, min(from+batch, t.mix.Keys)); err != nil {
			return err
		}
	}

	t.compactAt = t.revision
	for i := range min(len(t.Conns), t.mix.Watches) {
		s := newStream(t, i)
		if err := s.start(ctx); err != nil {
			return err
		}
		t.streams = append(t.streams, s)
	}
	return ctx.Err()
}

// store writes the keys with the numbers in [from, to) in one transaction.
func (t *tenant) store(ctx context.Context, from, to int) error {
	var txn pb.TxnRequest
	for n := from; n < to; n++ {
		txn.Success = append(txn.Success, putOp(t.key(n), t.value(t.mix.ValueBytes)))
	}
	r, err := call(ctx, t, pb.NewKVClient, pb.KVClient.Txn, &txn)
	if err != nil {
		return err
	}
	t.revision = r.GetHeader().GetRevision()
	for i, op := range txn.Success {
		t.stored[from+i] = versionOf(op.GetRequestPut().Key, op.GetRequestPut().Value, t.revision)
	}
	t.load.stored.Add(int64(to - from))
	return nil
}

func (t *tenant) key(n int) []byte {
	return fmt.Appendf(nil, "%s%03d/%08d", t.prefix, n%t.mix.Resources, n)
}

// keyRange returns the range of the keys of a resource. '0' is the character after '/'.
func (t *tenant) keyRange(resource int) (from, to []byte) {
	return fmt.Appendf(nil, "%s%03d/", t.prefix, resource), fmt.Appendf(nil, "%s%03d0", t.prefix, resource)
}

// value returns size bytes: the time since the load was created, and then random bytes.
func (t *tenant) value(size int) []byte {
	value := binary.LittleEndian.AppendUint64(make([]byte, 0, size+stampBytes), uint64(time.Since(t.load.created)))
	for len(value) < size {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return value[:size]
}

// chargeGrowth estimates how much some writes, each with a value of valueBytes, make the tenant's
// database grow. It returns ErrNoQuota once the total exceeds MaxGrowth. It counts each byte twice,
// because the pages of a database may be half empty.
func (t *tenant) chargeGrowth(writes, valueBytes int) error {
	const overhead = 80 // the rest of the key, the revisions, and an entry in a page
	if t.MaxGrowth > 0 && t.growth.Add(2*int64(writes)*int64(len(t.prefix)+valueBytes+overhead)) > t.MaxGrowth {
		return fmt.Errorf("%s: %w", t.Name, ErrNoQuota)
	}
	return nil
}

// lastAcknowledged returns the version of key n, which is zero if the key should not exist.
func (t *tenant) lastAcknowledged(n int) version {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n < len(t.stored) {
		return t.stored[n]
	}
	return t.created[n]
}

// acknowledge records a write of key n that succeeded.
func (t *tenant) acknowledge(kind Kind, n int, v version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.revision = max(t.revision, v.revision)
	t.written[n%t.mix.Resources].add(v)
	switch {
	case kind == Create:
		t.created[n] = v
		t.deletable = append(t.deletable, n)
	case kind == Delete:
		delete(t.created, n)
	case v.revision > t.stored[n].revision:
		// An update of a stored key. It is ignored if a later update was acknowledged before it.
		t.stored[n].revision = v.revision
		t.stored[n].checksum = v.checksum
	}
}

// markUncertain records a write of key n that failed.
func (t *tenant) markUncertain(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failedWrites[n%t.mix.Resources]++
	if n < len(t.stored) {
		t.stored[n].uncertain = true
	} else {
		t.created[n] = version{uncertain: true}
	}
}

func (t *tenant) takeDeletable() (n int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.deletable) == 0 {
		return 0, false
	}
	n, t.deletable = t.deletable[0], t.deletable[1:]
	return n, true
}

// wrongAnswer returns an error that wraps ErrWrong, for an answer that is wrong. The first such
// error is kept, and Check reports it.
func (t *tenant) wrongAnswer(format string, args ...any) error {
	err := fmt.Errorf("%w: %s", ErrWrong, fmt.Sprintf(format, args...))
	t.firstWrongAnswer.CompareAndSwap(nil, &err)
	return err
}
