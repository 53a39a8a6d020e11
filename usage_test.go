package flotilla

import (
	"testing"
	"testing/synctest"
)

func TestCloseEndsMeasuringTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, closed := &Host{end: func(error) {}}, make(chan error, 1)
		h.disk.running = make(chan struct{})
		go func() { closed <- h.Close(t.Context()) }()
		synctest.Wait()
		if len(closed) > 0 {
			t.Fatal("Close returned during a measurement")
		}
		close(h.disk.running)
		if err := <-closed; err != nil {
			t.Fatal(err)
		}
		h.disk.running = nil
		if u := h.DiskUsage(); u != (DiskUsage{Free: -1}) {
			t.Errorf("a closed node measured %+v", u)
		}
	})
}
