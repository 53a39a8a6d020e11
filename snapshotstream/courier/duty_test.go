package courier

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/throttle"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// networkDisk takes 10 ms for a sync.
type networkDisk struct{ snapshotstream.Files }

func (d networkDisk) Create(path string) (snapshotstream.File, error) {
	f, err := d.Files.Create(path)
	return networkFile{f}, err
}

type networkFile struct{ snapshotstream.File }

func (f networkFile) Sync() error {
	time.Sleep(10 * time.Millisecond)
	return f.File.Sync()
}

// The 128 checkpoints of a narrow window would take 2.6 s.
func TestSlowSyncsWidenTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := config(snapshottest.NewDisk())
		cfg.Files = networkDisk{cfg.Files}
		store, err := snapshotstream.Open(cfg)
		must(t, err)
		idle := sessionConfig{Duty: throttle.NewDuty(func() bool { return false })}
		began := time.Now()
		res := transfer(t.Context(), source(t, 4, 12, 128*chunk), store, sessionConfig{}, idle, nil, nil)
		if took := time.Since(began); res.send != nil || res.recv != nil || took > 300*time.Millisecond {
			t.Errorf("after %v: %v, %v", took, res.send, res.recv)
		}
	})
}

// The engine must not take a transfer for forgotten while the receiver reads a large snapshot back.
func TestSenderReportsProgressDuringVerification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := source(t, 4, 12, verifyBytesPerSecond)
		a, b := newPipe()
		reports := 0
		s := sending{
			session:  newSession(t.Context(), a, sessionConfig{Progress: func(uint64) { reports++ }}),
			snapshot: x,
			header:   x.Header(),
		}
		time.AfterFunc(20*time.Second, func() {
			_ = newSession(t.Context(), b, sessionConfig{}).sendResponse(response{outcome: outcomeStored})
		})
		if err := s.finish(); err != nil || reports < 20 {
			t.Errorf("%d reports in 20 s: %v", reports, err)
		}
	})
}
