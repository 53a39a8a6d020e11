package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

// storeReserve is what a store leaves free on its disk.
const storeReserve = 48 << 20

func deleteBelow(end string) []byte {
	return request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte(end)})
}

// smallDisk is a replica whose disk has only its files.
type smallDisk struct {
	*replica
	size, peak int64
}

// onSmallDisk returns a replica with about a MiB of keys that were put in no order, in a file
// without garbage.
func onSmallDisk(t *testing.T, keyBytes, valueBytes int, flushBytes int64) *smallDisk {
	source, d := start(t, mvcc.Options{}), &smallDisk{size: 1 << 40}
	for _, n := range rand.New(rand.NewPCG(1, 2)).Perm(1 << 20 / (keyBytes + valueBytes + 80)) {
		source.apply(put(fmt.Sprintf("%d%-*d", n%10, keyBytes-1, n), valueBytes))
	}

	d.replica = start(t, mvcc.Options{FlushBytes: flushBytes, FreeSpace: func(dir string) (int64, error) {
		d.peak = max(d.peak, bytesIn(dir))
		return storeReserve + d.size - bytesIn(dir), nil
	}})
	d.index = source.index
	must(t, d.Restore(d.index, bytes.NewReader(source.state())))
	if !bytes.Equal(d.state(), source.state()) ||
		!bytes.Equal(
			d.query(request(mvccwire.OpRange, everything(0))),
			source.query(request(mvccwire.OpRange, everything(0))),
		) {
		t.Fatal("the restored state differs")
	}
	return d
}

func TestADeleteThatDoesNotFitFillsTheDiskOnlyOnce(t *testing.T) {
	d := onSmallDisk(t, 2000, 1, 16<<10)
	before := d.fileSize()
	d.size = before + 1<<20
	for range 2 {
		d.peak = 0
		if _, err := d.try(deleteBelow("\x00")); !errors.Is(err, flotilla.ErrNoSpace) {
			t.Fatal(err)
		}
	}
	if d.peak > before {
		t.Errorf("the second try has written %d bytes", d.peak-before)
	}
	d.size = 1 << 40
	d.expect(nil, deleteBelow("\x00"))
}
