package logstore_test

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

const (
	busyGroup, idleGroup wire.GroupID = 1, 2

	bulkBytes = 128 << 10
	// smallFileBytes is large enough that a quarter of it takes several commits to drain.
	smallFileBytes = 32 << 20
)

// busyLog is a log in which one group commits large values, and compacts them as a node does by
// default: it takes a snapshot after each quarter of a file, and keeps a sixteenth of a file as its
// tail. A second group has written once, as a node's catalog has.
type busyLog struct {
	*logstore.Store
	t       testing.TB
	options logstore.Options
	value   []byte
	last    wire.Index
	// idleValue is the one entry of the idle group.
	idleValue []byte
}

func openBusyLog(t testing.TB, fileBytes int64, idleBytes int) *busyLog {
	l := &busyLog{
		t:       t,
		options: logstore.Options{Dir: t.TempDir(), RotateBytes: fileBytes},
		value:   make([]byte, bulkBytes),
	}
	l.Store = openStore(t, l.options)
	idle := appendEntry(idleGroup, 1, idleBytes)
	l.idleValue = idle.Entries[0].Data
	mustCommit(t, l.Store, newGroup(busyGroup), newGroup(idleGroup), idle)
	return l
}

// put commits one value. It waits for the work in the background, so that each run rotates at the
// same commit.
func (l *busyLog) put() {
	l.last++
	u := appendEntry(busyGroup, l.last, 0)
	u.Entries[0].Data = l.value
	perFile := wire.Index(l.options.RotateBytes / bulkBytes)
	if snapshot := l.last - l.last%(perFile/4); snapshot > 0 {
		u.CompactTo = min(snapshot, l.last-perFile/16)
	}
	mustCommit(l.t, l.Store, u)
	l.Quiesce()
}

// putWhile commits values for as long as the log has that many files, and returns their size.
func (l *busyLog) putWhile(files int) (size int64) {
	for ; l.Stats().Generations == files; size += bulkBytes {
		if size > 2*l.options.RotateBytes {
			l.t.Fatalf("the log still has %d files after %d bytes", files, size)
		}
		l.put()
	}
	return size
}

// check reopens the log, and reads all of its entries.
func (l *busyLog) check() {
	must(l.t, l.Close())
	l.Store = openStore(l.t, l.options)
	first, _ := l.Bounds(busyGroup)
	busy, err := l.Entries(busyGroup, nil, first, l.last+1, 1<<30)
	if err != nil || len(busy) != int(l.last+1-first) {
		l.t.Errorf("the busy group has %d entries from %d to %d: %v", len(busy), first, l.last, err)
	}
	idle, err := l.Entries(idleGroup, nil, 1, 2, 1<<30)
	if err != nil || len(idle) != 1 || !bytes.Equal(idle[0].Data, l.idleValue) {
		l.t.Errorf("the idle group has lost its entry: %v", err)
	}
	must(l.t, l.Close())
	checkFiles(l.t, l.options.Dir)
}

func TestDrainCopiesNoEntryThatIsAboutToDie(t *testing.T) {
	l := openBusyLog(t, smallFileBytes, 100)
	var put int64
	for range 2 {
		put += l.putWhile(1)
		waited := l.putWhile(2)
		put += waited
		// The entries die with the next snapshot, and the log looks after each sixteenth of a file.
		if waited > smallFileBytes/4+smallFileBytes/8 {
			t.Errorf("the old file stayed for another %d bytes", waited)
		}
	}
	if committed := int64(l.Stats().BlobBytes); committed > put+put/50 {
		t.Errorf("%d bytes were committed for %d bytes of values", committed, put)
	}
	l.check()
}

func TestEntriesThatStayAreDrainedAfterHalfAFile(t *testing.T) {
	l := openBusyLog(t, smallFileBytes, 2<<20)
	l.putWhile(1)
	if waited := l.putWhile(2); waited > smallFileBytes/2+4*bulkBytes {
		t.Errorf("the old file stayed for another %d bytes", waited)
	}
	l.check()
}

// If the writes end while a drain waits, the old file and the deleted data in it must still go.
func TestIdleLogDoesNotWaitToDrain(t *testing.T) {
	for name, step := range map[string]func(*logstore.Store) bool{
		"Shrink":  (*logstore.Store).Shrink,
		"Reclaim": (*logstore.Store).Reclaim,
	} {
		t.Run(name, func(t *testing.T) {
			l := openBusyLog(t, smallFileBytes, 100)
			old := l.ActivePath()
			l.putWhile(1)
			for steps := 0; step(l.Store); steps++ {
				if steps == 100 {
					t.Fatal("it does not end")
				}
			}
			l.Quiesce()
			if _, err := os.Stat(old); !os.IsNotExist(err) {
				t.Errorf("the old file is still there: %v", err)
			}
			l.check()
		})
	}
}

// Each start begins a file, which says nothing about how busy the log is.
func TestStartDoesNotWaitToDrain(t *testing.T) {
	l := openBusyLog(t, smallFileBytes, 100)
	for range smallFileBytes / 2 / bulkBytes {
		l.put()
	}
	l.check()
	l.Store = openStore(t, l.options)
	l.put()
	if waited := l.putWhile(2); waited > 4*bulkBytes {
		t.Errorf("the old file stayed for another %d bytes", waited)
	}
	l.check()
}

// BenchmarkBulk counts the bytes that the log writes for each byte of large values, with files of
// the default size. One iteration commits 2 GiB.
func BenchmarkBulk(b *testing.B) {
	const fileBytes, files = 256 << 20, 8
	l := openBusyLog(b, fileBytes, 100)
	before, largest := bytesWritten(b), int64(0)
	for b.Loop() {
		for range files * fileBytes / bulkBytes {
			l.put()
			largest = max(largest, l.Stats().FileBytes)
		}
	}
	b.ReportMetric(float64(bytesWritten(b)-before)/(float64(l.last)*bulkBytes), "written/byte")
	b.ReportMetric(float64(largest)/(1<<20), "peak-MiB-of-files")
}

// bytesWritten returns how many bytes this process has written, by the kernel's count.
func bytesWritten(t testing.TB) (written int64) {
	counts, err := os.ReadFile("/proc/self/io")
	testenv.Require(t, err == nil, "/proc: %v", err)
	var read int64
	_, err = fmt.Sscanf(string(counts), "rchar: %d\nwchar: %d", &read, &written)
	must(t, err)
	return written
}
