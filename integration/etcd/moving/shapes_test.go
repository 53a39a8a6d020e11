package moving

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A shape is one way in which clients make revisions.
type shape struct {
	name   string
	weight int // how often it is drawn among the common shapes
	write  func(*randomWriter, context.Context) error
}

var commonShapes = []shape{
	{"put", 100, (*randomWriter).put},
	{"delete", 20, (*randomWriter).deleteKey},
	{"transaction", 30, (*randomWriter).transaction},
	{"range delete", 4, (*randomWriter).deleteRange},
	{"over 128 operations", 1, (*randomWriter).nested},
	{"put, then delete, of one key", 5, (*randomWriter).putThenDelete},
	{"delete to the end, then put", 5, (*randomWriter).deleteToEndThenPut},
	{"unchanged value or lease", 5, (*randomWriter).putUnchanged},
	{"lease that is revoked later", 5, (*randomWriter).rotateLease},
	{"lease that is revoked at once", 3, (*randomWriter).shortLivedLease},
	{"lease that expires", 1, (*randomWriter).expiringLease},
}

// Each of the large shapes ends in a revision that is larger than any request may be.
var largeShapes = []shape{
	{name: "range delete of thousands of keys", write: (*randomWriter).deleteThousands},
	{name: "lease with thousands of scattered keys", write: (*randomWriter).revokeThousands},
	{name: "megabytes of unchanged values", write: (*randomWriter).touchMegabytes},
}

// longTTL outlasts every trial.
const longTTL = 24 * 60 * 60

// A randomWriter is one client with its own random sequence. All of them draw from the same keys.
type randomWriter struct {
	client *clientv3.Client
	random *rand.Rand
	leases [4]clientv3.LeaseID // the first is always NoLease
}

func (s *randomWriter) draw() shape {
	for {
		if drawn := commonShapes[s.random.IntN(len(commonShapes))]; s.random.IntN(100) < drawn.weight {
			return drawn
		}
	}
}

func (s *randomWriter) key() string {
	odd := []string{"\x00", "\x00\x00", "k/", "k/\x00", "k/\xc3\x28", "k/ü\n", "\xff", "\xff\xff"}
	if s.random.IntN(50) == 0 {
		return odd[s.random.IntN(len(odd))]
	}
	return numberedKey(s.random.IntN(2000))
}

func numberedKey(n int) string { return fmt.Sprintf("k/%04d", n) }

func (s *randomWriter) bytes(n int) string {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(s.random.Uint32())
	}
	return string(b)
}

func (s *randomWriter) putOp(key string) clientv3.Op {
	value := s.bytes(s.random.IntN(1 << s.random.IntN(11))) // often empty
	return clientv3.OpPut(key, value, clientv3.WithLease(s.leases[s.random.IntN(len(s.leases))]))
}

func (s *randomWriter) commit(ctx context.Context, ops ...clientv3.Op) error {
	_, err := s.client.Do(ctx, txnOf(ops...))
	return err
}

func txnOf(ops ...clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, ops, nil) }

// inTurn sends each operation as a request of its own.
func (s *randomWriter) inTurn(ctx context.Context, ops ...clientv3.Op) error {
	for _, op := range ops {
		if _, err := s.client.Do(ctx, op); err != nil {
			return err
		}
	}
	return nil
}

func (s *randomWriter) put(ctx context.Context) error { return s.inTurn(ctx, s.putOp(s.key())) }

func (s *randomWriter) deleteKey(ctx context.Context) error {
	return s.inTurn(ctx, clientv3.OpDelete(s.key()))
}

func (s *randomWriter) deleteRange(ctx context.Context) error {
	from := s.random.IntN(2000)
	return s.inTurn(ctx, clientv3.OpDelete(
		numberedKey(from), clientv3.WithRange(numberedKey(from+1+s.random.IntN(40))),
	))
}

// mixedOps returns puts and deletes of n different keys, which are not sorted.
func (s *randomWriter) mixedOps(n int) (ops []clientv3.Op) {
	for used := map[string]bool{}; len(ops) < n; {
		key := s.key()
		switch {
		case used[key]:
		case s.random.IntN(4) == 0:
			ops = append(ops, clientv3.OpDelete(key))
		default:
			ops = append(ops, s.putOp(key))
		}
		used[key] = true
	}
	return ops
}

func (s *randomWriter) transaction(ctx context.Context) error {
	exists := clientv3.Compare(clientv3.Version(s.key()), ">", 0)
	return s.inTurn(ctx, clientv3.OpTxn([]clientv3.Cmp{exists}, s.mixedOps(2+s.random.IntN(6)), s.mixedOps(2)))
}

func (s *randomWriter) nested(ctx context.Context) error {
	var parts []clientv3.Op
	for part := range slices.Chunk(s.mixedOps(200), 50) {
		parts = append(parts, txnOf(part...))
	}
	return s.commit(ctx, parts...)
}

// putThenDelete and deleteToEndThenPut name a key twice in one revision, in the two ways that
// etcd's check for duplicates misses.
func (s *randomWriter) putThenDelete(ctx context.Context) error {
	key := s.key()
	return s.commit(ctx, txnOf(s.putOp(key)), txnOf(clientv3.OpDelete(key)))
}

func (s *randomWriter) deleteToEndThenPut(ctx context.Context) error {
	return s.commit(ctx, clientv3.OpDelete("z", clientv3.WithFromKey()), s.putOp("z/again"), s.putOp("z/"+s.key()))
}

func (s *randomWriter) putUnchanged(ctx context.Context) error {
	key := s.key()
	return s.inTurn(
		ctx,
		s.putOp(key),
		clientv3.OpPut(key, "new", clientv3.WithIgnoreLease()),
		clientv3.OpPut(key, "", clientv3.WithIgnoreValue()),
	)
}

func (s *randomWriter) rotateLease(ctx context.Context) error {
	granted, err := s.client.Grant(ctx, longTTL+s.random.Int64N(1000))
	if err != nil {
		return err
	}
	i := 1 + s.random.IntN(len(s.leases)-1)
	old := s.leases[i]
	s.leases[i] = granted.ID
	if old != clientv3.NoLease {
		_, err = s.client.Revoke(ctx, old)
	}
	return err
}

func (s *randomWriter) leasedKey(ctx context.Context, ttl int64) (clientv3.LeaseID, error) {
	granted, err := s.client.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	return granted.ID, s.inTurn(ctx, clientv3.OpPut(s.key(), "leased", clientv3.WithLease(granted.ID)))
}

func (s *randomWriter) shortLivedLease(ctx context.Context) error {
	id, err := s.leasedKey(ctx, longTTL)
	if err == nil {
		_, err = s.client.Revoke(ctx, id)
	}
	return err
}

func (s *randomWriter) expiringLease(ctx context.Context) error {
	_, err := s.leasedKey(ctx, 2)
	return err
}

// hundreds returns transactions of 100 operations, which have n in all.
func hundreds(n int, op func(i int) clientv3.Op) (txns []clientv3.Op) {
	ops := make([]clientv3.Op, n)
	for i := range ops {
		ops[i] = op(i)
	}
	for part := range slices.Chunk(ops, 100) {
		txns = append(txns, txnOf(part...))
	}
	return txns
}

// longKey has 1 KB, because the event of a delete has no value that could make it large.
func longKey(prefix string, i int) string {
	return fmt.Sprintf("%s%05d%s", prefix, i, strings.Repeat("-", 1000))
}

func (s *randomWriter) deleteThousands(ctx context.Context) error {
	fill := hundreds(size(2000, 5000), func(i int) clientv3.Op { return clientv3.OpPut(longKey("range/", i), "v") })
	return s.inTurn(ctx, append(fill, clientv3.OpDelete("range/", clientv3.WithPrefix()))...)
}

func (s *randomWriter) revokeThousands(ctx context.Context) error {
	granted, err := s.client.Grant(ctx, longTTL)
	if err != nil {
		return err
	}
	err = s.inTurn(ctx, hundreds(2*size(2000, 5000), func(i int) clientv3.Op {
		if i%2 == 0 { // a key that stays lies between any two that go
			return clientv3.OpPut(fmt.Sprintf("scattered/%05d", i), "stays")
		}
		return clientv3.OpPut(longKey("scattered/", i), "goes", clientv3.WithLease(granted.ID))
	})...)
	if err == nil {
		_, err = s.client.Revoke(ctx, granted.ID)
	}
	return err
}

func (s *randomWriter) touchMegabytes(ctx context.Context) error {
	var fill, touch []clientv3.Op
	for i := range size(2, 6) {
		key := fmt.Sprint("large/", i)
		fill, touch = append(fill, clientv3.OpPut(key, s.bytes(1<<20))), append(
			touch, clientv3.OpPut(key, "", clientv3.WithIgnoreValue()),
		)
	}
	return s.inTurn(ctx, append(fill, txnOf(touch...))...)
}
