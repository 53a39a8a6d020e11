package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/tenant/filesize"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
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

// onSmallDisk returns a replica with about a MiB of keys that were put in no order, in a file without garbage.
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
	if !bytes.Equal(d.state(), source.state()) || !bytes.Equal(d.query(request(mvccwire.OpRange, everything(0))), source.query(request(mvccwire.OpRange, everything(0)))) {
		t.Fatal("the restored state differs")
	}
	return d
}

func TestTheFootprintPredictsTheFile(t *testing.T) {
	for _, shape := range [][2]int{{16, 1}, {200, 1}, {2000, 1}, {9000, 1}, {16, 2000}} {
		d := onSmallDisk(t, shape[0], shape[1], 64<<10)
		near := func(what string, estimate, real int64) {
			t.Helper()
			if estimate < real*5/6 || estimate > 2*real+64<<10 {
				t.Errorf("keys and values of %v bytes: %s is estimated as %d, and is %d", shape, what, estimate, real)
			}
		}
		before := d.fileSize()
		near("the restored file", d.Footprint().File, before)
		streamed, err := filesize.OfState(d.WriteState)
		must(t, err)
		near("the file of the state", streamed, before)
		cost, err := d.DeleteCost(t.Context(), deleteBelow("\x00"), math.MaxInt64)
		must(t, err)
		d.expect(nil, deleteBelow("\x00"))
		must(t, d.Flush())
		near("the cost of a delete", cost, d.fileSize()-before)
	}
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
