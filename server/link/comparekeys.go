package link

import (
	"bytes"
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// keyPage is a range of keys that is compared in one read of each side. It begins at from, and has
// at most limit keys.
type keyPage struct {
	from  []byte
	limit int64

	// comparePage sets these three fields. next is the key at which the next page begins, or nil
	// after the last page. keys is the number of keys in this page, and bytes is the size of their
	// keys and values.
	next        []byte
	keys, bytes int64
}

// compareKeys compares all keys of the copy with those of the source. It returns the first
// difference, or nil. It goes through the keys in order, a page at a time, and reads both sides at
// the revision c.result.Revision. A difference counts only if a second read shows it too, which
// c.confirmed checks.
//
// A compaction may remove the revision that is being compared. That is called a race. compareKeys
// then continues from the same key at a newer revision. It does not start over, because it would
// never finish if reading all keys takes longer than the source keeps its history.
//
// c.r is the runner, which replays the source's writes at the keyspace's leader. c.r.comparing
// holds the progress of the comparison.
func (c *comparer) compareKeys(ctx context.Context) (*Difference, error) {
	firstRevision := c.result.Revision
	// The key {0} is the smallest possible key.
	page := keyPage{from: []byte{0}, limit: comparePageKeys}
	races := 0
	for page.from != nil {
		d, err := c.confirmed(ctx, func(ctx context.Context) (*Difference, error) {
			return c.comparePage(ctx, &page)
		})
		switch {
		case source.KindOf(err) == source.TooLarge && page.limit > 1:
			// The page was small enough in the copy, but the source's response was too large. So
			// the source has larger values in this range. Try a smaller page.
			page.limit /= 2
		case c.raced(err) && races < comparePageTries:
			// Wait until the copy has reached the source's current revision, and try the page again
			// at that revision.
			races++
			c.result.Revision, err = c.catchUp(ctx)
			if err != nil {
				return nil, err
			}
		case d != nil || err != nil:
			return d, err
		default:
			// The page is equal on both sides. Count it, and go on to the next.
			c.result.Keys = c.r.comparing.keys.Add(page.keys)
			c.result.Bytes += page.bytes
			page.from, races = page.next, 0
		}
		// As long as no key has been compared, a change of the revision needs no note.
		if c.result.Keys == 0 {
			firstRevision = c.result.Revision
		}
	}

	if firstRevision != c.result.Revision {
		c.notef("a compaction or a failover at the source interrupted the comparison, so the first keys were compared at revision %d, and the last at %d",
			firstRevision, c.result.Revision)
	}
	return nil, nil
}

// comparePage compares one page of keys. It reads the copy first, which stops at a number of keys
// or of bytes, and then asks the source for exactly that range. Asking the source for a limited
// number of keys from an open range would burden it: etcd counts all keys up to the end of the
// range, and cannot limit a response in bytes.
func (c *comparer) comparePage(ctx context.Context, page *keyPage) (*Difference, error) {
	reservation := c.r.tenant.Memory.Reservation()
	defer reservation.Close()
	// In etcd's API, a RangeEnd of {0} means that the range has no upper end.
	request := &pb.RangeRequest{
		Key:      page.from,
		RangeEnd: []byte{0},
		Limit:    page.limit,
		Revision: c.result.Revision,
	}
	var ours pb.RangeResponse
	// OpRangeChunk is a Range that stops after about 1 MiB. The memory of its response is charged
	// to reservation.
	err := c.r.callCopy(budget.WithCopy(ctx, reservation), mvccwire.OpRangeChunk, request, &ours)
	if err != nil {
		return nil, err
	}

	page.next = nil
	if ours.More {
		page.next = keyAfter(ours.Kvs)
		request.RangeEnd = page.next
	}

	page.keys, page.bytes = int64(len(ours.Kvs)), 0
	for _, kv := range ours.Kvs {
		page.bytes += int64(len(kv.Key) + len(kv.Value))
	}

	request.Limit = page.keys + 1 // the extra key reveals a key that the copy lacks
	var theirs *pb.RangeResponse
	asked := time.Now()
	err = c.withSource(ctx, func(ctx context.Context, member *source.Client) (err error) {
		theirs, err = member.Range(ctx, request)
		return err
	})
	if err != nil {
		return nil, err
	}

	// Charge the source's response twice, because it is in memory both encoded and decoded.
	reservation.Count(2 * int64(proto.Size(theirs)))
	// Compare the pages, and give their memory back before throttleSource sleeps.
	d := firstDifference(ours.Kvs, theirs.Kvs)
	reservation.Close()
	if d != nil {
		d.Detail = fmt.Sprintf("at revision %d, %s", request.Revision, d.Detail)
	}
	return d, throttleSource(ctx, asked)
}

// throttleSource sleeps for as long as a request to the source took, up to maxCompareSleep. asked
// is when the request was sent. A busy source answers slowly, and is therefore read less often.
func throttleSource(ctx context.Context, asked time.Time) error {
	return syncutil.Sleep(ctx, min(time.Since(asked), maxCompareSleep))
}

// firstDifference returns the first difference between the keys of the copy (ours) and those of the
// source (theirs), or nil. Both lists are sorted.
func firstDifference(ours, theirs []*mvccpb.KeyValue) *Difference {
	// The lists are equal before position i. So if one list has ended at i, or has the greater key
	// there, it lacks the other list's key.
	for i := range max(len(ours), len(theirs)) {
		oursEnded := i == len(ours)
		theirsEnded := i == len(theirs)
		switch {
		case oursEnded || (!theirsEnded && bytes.Compare(theirs[i].Key, ours[i].Key) < 0):
			return keyDiffers("missing", theirs[i].Key, "exists at the source, but is missing in the keyspace")
		case theirsEnded || !bytes.Equal(ours[i].Key, theirs[i].Key):
			return keyDiffers("extra", ours[i].Key, "exists in the keyspace, but not at the source")
		}
		if d := pairDifference(ours[i], theirs[i]); d != nil {
			return d
		}
	}
	return nil
}

// pairDifference compares one key as the copy has it (a) and as the source has it (b). It returns
// nil if the two are equal.
func pairDifference(a, b *mvccpb.KeyValue) *Difference {
	switch {
	case !bytes.Equal(a.Value, b.Value):
		return keyDiffers(
			"value",
			a.Key,
			"has another value in the keyspace (%d bytes, from revision %d) than at the source (%d bytes, from revision %d)",
			len(a.Value),
			a.ModRevision,
			len(b.Value),
			b.ModRevision,
		)
	case a.CreateRevision != b.CreateRevision || a.ModRevision != b.ModRevision || a.Version != b.Version:
		return keyDiffers(
			"revisions",
			a.Key,
			"has create revision %d, mod revision %d and version %d in the keyspace, but %d, %d and %d at the source",
			a.CreateRevision,
			a.ModRevision,
			a.Version,
			b.CreateRevision,
			b.ModRevision,
			b.Version,
		)
	case a.Lease != b.Lease:
		return keyDiffers("lease", a.Key, "has lease %x in the keyspace, but %x at the source", a.Lease, b.Lease)
	}
	return nil
}

// keyDiffers returns a Difference of the given kind that concerns key. A key longer than
// maxNamedKey is truncated.
func keyDiffers(kind string, key []byte, format string, args ...any) *Difference {
	name := fmt.Sprintf("the key %q ", key[:min(len(key), maxNamedKey)])
	if len(key) > maxNamedKey {
		name += fmt.Sprintf("(the beginning of its %d bytes) ", len(key))
		key = key[:maxNamedKey]
	}
	return &Difference{Kind: kind, Key: key, Detail: name + fmt.Sprintf(format, args...)}
}
