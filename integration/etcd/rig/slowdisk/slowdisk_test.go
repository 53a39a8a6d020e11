package slowdisk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/testenv"
)

var isolation network.Isolation

func TestMain(m *testing.M) {
	Main()
	isolation = network.Isolate()
	os.Exit(m.Run())
}

func TestLimitsAllowABurstAndThenTheirRate(t *testing.T) {
	for name, tc := range map[string]struct{ size, writes int }{
		"small writes": {4096, 3300},
		"large writes": {250_000, 550},
	} {
		var l limits
		now := time.Unix(1e9, 0)
		if begins := l.admit(now, tc.size); !begins.Equal(now) {
			t.Errorf("%s: the first waits for %v", name, begins.Sub(now))
		}
		var last time.Time
		for range tc.writes - 1 {
			last = l.admit(now, tc.size)
		}
		if wait := last.Sub(now).Round(time.Millisecond); wait != time.Second {
			t.Errorf("%s: the last waits for %v, want 1s", name, wait)
		}
	}
}

// Only lower bounds are checked, since a busy machine makes everything slower.
func TestSyncOfANewBlockAlsoWaitsForTheFileSystemsJournal(t *testing.T) {
	testenv.Require(t, isolation.Err() == nil, "namespaces: %v", isolation.Err())
	const writeTime = 10 * time.Millisecond
	parent := t.TempDir()
	disks, err := Mount(parent, 1, writeTime)
	testenv.NoError(t, err)
	file, err := os.Create(filepath.Join(disks.Dirs[0], "log"))
	testenv.NoError(t, err)

	block := bytes.Repeat([]byte("data"), 1024)
	for _, least := range []time.Duration{2 * writeTime, writeTime} {
		began := time.Now()
		_, err := file.WriteAt(block, 0)
		testenv.NoError(t, err)
		testenv.NoError(t, unix.Fdatasync(int(file.Fd())))
		if took := time.Since(began); took < least {
			t.Errorf("a sync took %v, want at least %v", took, least)
		}
	}

	testenv.NoError(t, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
	if got, err := os.ReadFile(file.Name()); err != nil || !bytes.Equal(got, block) {
		t.Errorf("the device returns other bytes than it got (%v)", err)
	}
	testenv.NoError(t, file.Close())
	testenv.NoError(t, disks.Close())
	if left, _ := os.ReadDir(parent); len(left) > 0 {
		t.Errorf("Close has left %v", left)
	}
}
