package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"

	"flotilla/internal/operator/workload"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

var longListKeys = flag.Int(
	"listed", 62_500,
	"table: keys in the lists of million-pages and million-stream; etcd takes minutes for all in pages",
)

const (
	// The million keys are divided into 16 parts, so that a load can read keys that the node has
	// not read before. A load that measures such first reads takes another part in each round. The
	// three loads of that kind begin at the parts 0, 5 and 10. So a part is read twice only with
	// more than five rounds. The last part is for the loads that repeat their reads.
	parts, partsPerLoad = 16, 5
	// shortList is the number of keys in a short list.
	shortList = 250
)

func millionKeys() int { return max(parts, scaledDown(1_000_000)) }

// partStart returns the index of the first key of part i, counted modulo parts. If fewer than n
// keys begin there, it returns the index of the last n keys instead.
func partStart(i, n int) int { return min(i%parts*(millionKeys()/parts), millionKeys()-n) }

// millionLoads returns the rows of the table (see tableLoad) that read from a keyspace of a million
// keys. To list is to read a range of keys. All but the last read from the leader alone. So a read
// that is the client's first is also the node's first, and a repeated read finds what the node has
// cached.
func millionLoads() []tableLoad {
	data := &dataset{fill: fillMillion, storedAs: fmt.Sprintf("%dx%d", millionKeys(), *valueBytes)}
	return []tableLoad{
		{
			name:    "million-first",
			title:   "a million keys: first list of 250",
			data:    data,
			prepare: atLeader(firstShortLists),
		},
		{
			name:    "million-again",
			title:   "the same, repeated",
			data:    data,
			prepare: afterTwoReads(scaled(600), 20, shortList, shortListOf),
		},
		{
			name:    "million-pages",
			title:   "a long list in pages of 500, per key",
			data:    data,
			prepare: longList(partsPerLoad, listInPages),
		},
		{
			name:    "million-pages-again",
			title:   "10,000 keys in pages, repeated",
			data:    data,
			prepare: afterTwoReads(scaled(8), 1, 10_000, listInPages),
		},
		{
			name:    "million-stream",
			title:   "a long list as a stream, per key",
			data:    data,
			prepare: longList(2*partsPerLoad, listAsStream),
		},
		{
			name:    "million-count",
			title:   "first count of 250,000 keys",
			data:    data,
			prepare: atLeader(firstCount),
		},
		{
			name:    "million-get",
			title:   "get of a random key, 100 clients",
			data:    data,
			prepare: withoutSetup(randomGets),
		},
	}
}

// fillMillion writes the keys in a random order, which is the same for flotilla and for etcd.
func fillMillion(ctx context.Context, c *cluster) error {
	order := rand.New(rand.NewPCG(1, 1)).Perm(millionKeys())
	err := fillNamed(ctx, c.pool[0], len(order), *valueBytes, func(i int) string {
		return key(order[i])
	})
	if err != nil {
		return err
	}
	// When etcd starts, it reads its log since the last snapshot into memory. It makes a snapshot
	// every 10,000 entries. So write that many small entries, 500 at a time. A restart will then
	// not load the large entries of the fill, which would distort the figure for memory.
	return inParallel(scaledDown(10_000), 500, func(i int) error {
		return fillNamed(ctx, c.pool.of(i), 1, 0, func(int) string { return loadPrefix + "filled" })
	})
}

// atLeader returns a preparer whose rounds call r with a client that talks only to the leader.
func atLeader(r func(context.Context, *meter, *clientv3.Client) error) preparer {
	return withoutSetup(func(ctx context.Context, m *meter) error {
		return m.withClientOf(ctx, theLeader, func(client *clientv3.Client) error {
			return r(ctx, m, client)
		})
	})
}

// firstShortLists times short lists of keys that the node has not read yet. The lists are spread
// evenly over the round's part, stride keys apart, and do not overlap.
func firstShortLists(ctx context.Context, m *meter, client *clientv3.Client) error {
	lists := scaledDown(200)
	stride := max(1, millionKeys()/parts/lists)
	return m.repeat(1, lists, func(_, i int) error {
		first := partStart(m.roundIndex, lists*stride) + i*stride
		return list(ctx, client, first, min(shortList, stride))
	})
}

// lister reads the n keys from the index first on, and checks them.
type lister func(ctx context.Context, client *clientv3.Client, first, n int) error

// afterTwoReads returns a load that times n reads. They cycle through as many adjacent ranges as
// lists says, each of keysEach keys. It reads each range twice beforehand, since a cache may admit
// data only at its second read.
func afterTwoReads(n, lists, keysEach int, read lister) preparer {
	return atLeader(func(ctx context.Context, m *meter, client *clientv3.Client) error {
		// All lists lie in the last part, and are shortened if they would not fit.
		keys := min(keysEach, max(1, millionKeys()/parts/lists))
		start := partStart(parts-1, lists*keys)
		op := func(_, i int) error {
			listNumber := i % lists
			return read(ctx, client, start+listNumber*keys, keys)
		}
		if err := inParallel(2*lists, 1, func(i int) error { return op(0, i) }); err != nil {
			return err
		}
		return m.repeat(1, n, op)
	})
}

// longList returns a load that reads as many keys as the flag -listed says, once in each round. The
// first round reads the part firstPart, and each further round the next part.
func longList(firstPart int, read lister) preparer {
	return atLeader(func(ctx context.Context, m *meter, client *clientv3.Client) error {
		n := min(scaledDown(*longListKeys), millionKeys())
		return m.once(n, func() error { return read(ctx, client, partStart(firstPart+m.roundIndex, n), n) })
	})
}

func shortListOf(ctx context.Context, client *clientv3.Client, first, n int) error {
	return list(ctx, client, first, n)
}

// listInPages is a lister that reads in pages. It reads all pages at the revision of the first, as
// Kubernetes does.
func listInPages(ctx context.Context, client *clientv3.Client, first, n int) error {
	var revision int64
	for end := first + n; first < end; first += workload.DefaultPage {
		r, err := client.Get(
			ctx,
			key(first),
			clientv3.WithRange(key(end)),
			clientv3.WithLimit(workload.DefaultPage),
			clientv3.WithRev(revision),
		)
		if err != nil {
			return err
		}
		if r.Count != int64(end-first) {
			return fmt.Errorf("a page counts %d keys in place of %d", r.Count, end-first)
		}

		if err := checkPairs(r.Kvs, first, min(workload.DefaultPage, end-first), *valueBytes); err != nil {
			return err
		}
		revision = cmp.Or(revision, r.Header.Revision)
	}
	return nil
}

// listAsStream is a lister that uses one call of RangeStream.
func listAsStream(ctx context.Context, client *clientv3.Client, first, n int) error {
	end := first + n
	request := &pb.RangeRequest{Key: []byte(key(first)), RangeEnd: []byte(key(first + n))}
	stream, err := pb.NewKVClient(client.ActiveConnection()).RangeStream(
		ctx, request, grpc.MaxCallRecvMsgSize(math.MaxInt32),
	)
	for err == nil {
		var chunk *pb.RangeStreamResponse
		chunk, err = stream.Recv()
		if err == nil {
			kvs := chunk.GetRangeResponse().GetKvs()
			err = checkPairs(kvs, first, len(kvs), *valueBytes)
			first += len(kvs)
		}
	}
	if !errors.Is(err, io.EOF) {
		return err
	}

	if first != end {
		return fmt.Errorf("the stream ended at key %d in place of %d", first, end)
	}
	return nil
}

// firstCount times one count of a quarter of the keys.
func firstCount(ctx context.Context, m *meter, client *clientv3.Client) error {
	n := millionKeys() / 4
	// Each round counts another quarter, shifted by a few keys, so that no earlier request has had
	// these bounds.
	first := (m.roundIndex*n + m.roundIndex + 1) % (millionKeys() - n)
	return m.once(1, func() error {
		r, err := client.Get(ctx, key(first), clientv3.WithRange(key(first+n)), clientv3.WithCountOnly())
		if err == nil && r.Count != int64(n) {
			return fmt.Errorf("a count of %d in place of %d", r.Count, n)
		}
		return err
	})
}

func randomGets(ctx context.Context, m *meter) error {
	return m.repeat(100, scaled(30_000), func(client, _ int) error {
		return list(ctx, m.pool.of(client), rand.N(millionKeys()), 1)
	})
}
