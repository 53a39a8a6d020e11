package host

import (
	"reflect"
	"testing"
	"testing/synctest"

	"flotilla/internal/testutil/testenv"
)

func TestCloseEndsMeasuringTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, closed := &Host{cancel: func(error) {}}, make(chan error, 1)
		h.disk.running = make(chan struct{})
		go func() { closed <- h.Close(t.Context()) }()
		synctest.Wait()
		if len(closed) > 0 {
			t.Fatal("Close returned during a measurement")
		}
		close(h.disk.running)
		testenv.Must(t, <-closed)
		h.disk.running = nil
		if u := h.DiskUsage(); u != (DiskUsage{Free: -1}) {
			t.Errorf("a closed node measured %+v", u)
		}
	})
}

// TestTotalHasEveryPart fails if a new field of DiskUsage is left out of Total.
func TestTotalHasEveryPart(t *testing.T) {
	var u DiskUsage
	for field, value := range reflect.ValueOf(&u).Elem().Fields() {
		before, want := u.Total(), int64(1)
		value.SetInt(1)
		// the latter is counted in other fields
		if field.Name == "Free" || field.Name == "Unfinished" {
			want = 0
		}
		if got := u.Total() - before; got != want {
			t.Errorf("a byte in %s adds %d to the total", field.Name, got)
		}
	}
}
