package logstore_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

const (
	childDir   = "LOGSTORE_TEST_CHILD_DIR"
	childAcked = "LOGSTORE_TEST_CHILD_ACKED"
	childSeed  = 77
)

// runKilledChild is the process that TestKill kills. It checks that the store holds the last
// acknowledged batch or the one after it, then goes on committing and reports each commit.
func runKilledChild(t *testing.T, dir string) {
	acked, err := strconv.Atoi(os.Getenv(childAcked))
	must(t, err)
	s, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: 32 << 10, LockTimeout: 10 * time.Second})
	must(t, err)
	m := logstoretest.NewModel(childSeed)
	for range acked {
		m.Batch(6)
	}

	if err := m.Diff(s, logstoretest.Strict); err != nil {
		m.Batch(6)
		acked++
		if err2 := m.Diff(s, logstoretest.Strict); err2 != nil {
			t.Fatalf("neither what was acknowledged (%v) nor one more (%v)", err, err2)
		}
	}

	for {
		must(t, s.Commit(m.Batch(6)))
		acked++
		fmt.Println("acked", acked)
	}
}

// TestKill kills a committing process again and again, at random moments. Every acknowledged commit
// is there afterwards, and the files are intact.
func TestKill(t *testing.T) {
	if dir := os.Getenv(childDir); dir != "" {
		runKilledChild(t, dir)
		return
	}

	rounds := 12
	if testing.Short() {
		rounds = 3
	}

	dir := t.TempDir()
	rng := rand.New(rand.NewPCG(1, 9))
	acked := 0
	for round := range rounds {
		cmd := exec.Command(os.Args[0], "-test.run=^TestKill$")
		cmd.Env = append(os.Environ(), childDir+"="+dir, childAcked+"="+strconv.Itoa(acked))
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		more := 1 + rng.IntN(40) // commits to wait for before the kill is timed
		kill := time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() })
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			n, ok := bytes.CutPrefix(lines.Bytes(), []byte("acked "))
			if !ok {
				t.Log(lines.Text())
				continue
			}
			acked, err = strconv.Atoi(string(n))
			must(t, err)
			more--
			if more == 0 {
				kill.Reset(time.Duration(rng.IntN(3000)) * time.Microsecond)
			}
		}

		err = cmd.Wait()
		if cmd.ProcessState.ExitCode() != -1 {
			t.Fatalf("round %d: the child ended by itself: %v", round, err)
		}
	}
	t.Logf("%d commits acknowledged", acked)
	checkKilled(t, dir, acked)
}

func checkKilled(t *testing.T, dir string, acked int) {
	t.Helper()
	s, err := logstore.Open(logstore.Options{Dir: dir})
	must(t, err)
	m := logstoretest.NewModel(childSeed)
	for range acked {
		m.Batch(6)
	}
	if m.Diff(s, logstoretest.Strict) != nil {
		m.Batch(6)
		testenv.NoError(t, m.Diff(s, logstoretest.Strict))
	}
	testenv.NoError(t, s.Close())
	checkFiles(t, dir)
}

// mixedBatch draws a batch of the model. If the step is marked L, it adds an entry that sends the
// commit straight to bbolt.
func mixedBatch(m *logstoretest.Model, step int) []wire.LogUpdate {
	const group = 9 // the model draws none of its updates
	batch := m.Batch(5)
	var u wire.LogUpdate
	switch {
	case step == 0:
		u = newGroup(group)
	case mixedSteps[step] == 'L':
		u = appendEntry(group, wire.Index(strings.Count(mixedSteps[:step+1], "L")), logstore.DirectBytes)
	default:
		return batch
	}
	m.Apply(u)
	return append(batch, u)
}

// mixedSteps has large commits after a backlog, after each other, before small ones, and on both
// sides of a rotation.
const mixedSteps = "sssLLssLsLLLLLLLLLLsLssLs"

// TestKillBeforePowerCut: a process is killed after it has written the meta page of its last commit
// and before it has synced it. Or the sync failed, and the system takes the page for written. The
// next process finds that commit in the page cache and acts on it. So a later power cut must not
// take the commit away, or the node could vote twice in one term.
func TestKillBeforePowerCut(t *testing.T) {
	dir, after := t.TempDir(), t.TempDir()
	files := logstore.NewForgetfulFiles()
	o := logstore.Options{Dir: dir, RotateBytes: 32 << 10}.WithFiles(files)
	s := openStore(t, o)
	mustCommit(t, s, newGroup(1), appendEntry(1, 1, 100))
	path := s.ActivePath()
	before, err := os.ReadFile(path)
	must(t, err)
	u := appendEntry(1, 2, 100)
	u.HardState.Term, u.HardState.Vote = 2, 3
	mustCommit(t, s, u)
	must(t, s.Close())
	_, meta := logstore.BlobsRoot(t, path)
	files.Unsynced(path, meta, before[meta:meta+4096])

	s = openStore(t, o)
	reported, _ := s.State(1)
	if reported.Last != 2 || reported.HardState.Vote != 3 {
		t.Fatalf("after the kill: %+v", reported)
	}

	for name, b := range filesAfterPowerCut(t, files, dir) {
		must(t, os.WriteFile(filepath.Join(after, name), b, 0o600))
	}
	s = openStore(t, logstore.Options{Dir: after, RotateBytes: 32 << 10})
	left, _ := s.State(1)
	if left.Err != nil || left.Last != reported.Last || left.HardState != reported.HardState {
		t.Errorf("the start reported %+v, the power cut leaves %+v", reported, left)
	}
}

// TestFailedSyncBeforePowerCut is the same for a record of the journal whose sync has failed.
func TestFailedSyncBeforePowerCut(t *testing.T) {
	dir := t.TempDir()
	files := logstore.NewForgetfulFiles()
	model := logstoretest.NewModel(3)
	o := logstore.Options{Dir: dir, RotateBytes: 1 << 20}.WithFiles(files)
	s := openStore(t, o)
	mustCommit(t, s, model.Batch(5)...)
	files.SyncErr = syscall.EIO
	if err := s.Commit(model.Batch(5)); !errors.Is(err, wire.ErrFenced) || s.Commits() != 1 {
		t.Fatalf("%v, with %d commits", err, s.Commits())
	}

	s.Close()
	files.SyncErr = nil
	s = openStore(t, o)
	if s.Commits() != 2 {
		t.Fatalf("the start finds %d commits", s.Commits())
	}
	testenv.NoError(t, recoversTo(t, filesAfterPowerCut(t, files, dir), 2, 2))
}

func filesAfterPowerCut(t *testing.T, files *logstore.ForgetfulFiles, dir string) map[string][]byte {
	t.Helper()
	image, err := files.Survivors(dir)
	must(t, err)
	return image
}

// tornImage returns before with those sectors of after's data pages that rng picks, all of them
// without rng; the meta pages stay as they were before.
func tornImage(rng *rand.Rand, before, after map[string][]byte) map[string][]byte {
	const metaPages, sector = 2 * 4096, 512
	image := map[string][]byte{}
	for name, old := range before {
		torn := bytes.Clone(old)
		now := after[name]
		at := metaPages
		if filepath.Ext(name) == ".journal" {
			at, torn = 0, append(torn, make([]byte, max(0, len(now)-len(old)))...)
		}
		for ; at+sector <= min(len(now), len(torn)); at += sector {
			if rng == nil || rng.IntN(2) == 0 {
				copy(torn[at:at+sector], now[at:])
			}
		}
		image[name] = torn
	}
	return image
}

// recoversTo opens the image and says whether it holds what the model had after minBatches to
// maxBatches batches.
func recoversTo(t *testing.T, image map[string][]byte, minBatches, maxBatches int) error {
	return recoversToFrom(t, image, minBatches, maxBatches, func(m *logstoretest.Model, _ int) []wire.LogUpdate {
		return m.Batch(5)
	})
}

// recoversToFrom is recoversTo for a model whose batches come from draw.
func recoversToFrom(
	t *testing.T,
	image map[string][]byte,
	minBatches, maxBatches int,
	draw func(*logstoretest.Model, int) []wire.LogUpdate,
) error {
	dir := t.TempDir()
	for name, b := range image {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			return err
		}
	}

	names, _ := filepath.Glob(filepath.Join(dir, "g-*.db"))
	for _, name := range names {
		boltCheck(t, name)
	}

	var damage error
	s, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: 32 << 10, Events: func(e logstore.Event) {
		if c, ok := e.(logstore.Corrupted); ok {
			damage = c.Err
		}
	}})
	if err != nil {
		return err
	}
	defer s.Close()
	if damage != nil {
		return fmt.Errorf("a power cut is taken for damage: %w", damage)
	}

	m := logstoretest.NewModel(3)
	n := int(s.Commits())
	if n < minBatches || n > maxBatches {
		return fmt.Errorf("%d commits, want %d to %d", n, minBatches, maxBatches)
	}

	for step := range n {
		draw(m, step)
	}
	return m.Diff(s, logstoretest.Strict)
}
