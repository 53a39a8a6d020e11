//go:build integration

package courier

import (
	"bufio"
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"flotilla/snapshotstream"
)

const (
	killDir  = "SNAPSHOTSTREAM_TEST_CHILD_DIR"
	killSize = 24 << 20
)

// runKilledChild is the process that TestKill kills: it sends a snapshot from one directory to
// another, and prints the offset at which it resumed and the durable offsets.
func runKilledChild(t *testing.T, dir string) {
	from := openDir(t, filepath.Join(dir, "from"))
	to := openDir(t, filepath.Join(dir, "to"))
	h, ok := from.Newest(4)
	if !ok {
		t.Fatal("nothing to send")
	}
	res := transfer(t.Context(), mustOpen(t, from, h), to, sessionConfig{
		Progress: func(durable uint64) { fmt.Println("durable", durable) },
	}, sessionConfig{}, nil, nil)
	fmt.Println("ended", res.send, res.recv)
}

func openDir(t *testing.T, dir string) *snapshotstream.Store {
	t.Helper()
	s, err := snapshotstream.Open(snapshotstream.Config{Dir: dir, ChunkSize: 64 << 10, ReserveBytes: 1})
	must(t, err)
	return s
}

// TestKill kills a process that sends and receives, on the operating system's files, at random
// moments. Each run resumes at the durable offset of the one before, and in the end the snapshot is
// there, the only file.
func TestKill(t *testing.T) {
	if dir := os.Getenv(killDir); dir != "" {
		runKilledChild(t, dir)
		return
	}

	dir := t.TempDir()
	for _, name := range []string{"from", "to"} {
		must(t, os.Mkdir(filepath.Join(dir, name), 0o700))
	}

	h := mustMake(t, openDir(t, filepath.Join(dir, "from")), 4, 12, killSize)
	rng := rand.New(rand.NewPCG(2, 8))
	var durable uint64
	runs := 0
	for done := false; !done; runs++ {
		if runs > 100 {
			t.Fatal("it does not come to an end")
		}
		durable, done = runChild(t, dir, durable, rng)
	}

	t.Logf("%d runs", runs)
	if runs < 4 {
		t.Errorf("only %d runs: nobody was killed", runs)
	}

	to := openDir(t, filepath.Join(dir, "to"))
	body, err := read(to, h)
	if err != nil || !bytes.Equal(body, bodyOf(12, killSize)) {
		t.Errorf("%d bytes: %v", len(body), err)
	}

	left, err := filepath.Glob(filepath.Join(dir, "to", "*", "*"))
	if err != nil || len(left) != 1 {
		t.Errorf("left: %v: %v", left, err)
	}
}

// runChild starts the child and kills it a little after it has reported some progress. It returns
// the durable offset, and whether it finished instead.
func runChild(t *testing.T, dir string, before uint64, rng *rand.Rand) (durable uint64, done bool) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestKill$")
	cmd.Env = append(os.Environ(), killDir+"="+dir)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	more := 1 + rng.IntN(8)
	kill := time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() })
	defer kill.Stop()

	durable = before
	first := true
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var n uint64
		if bytes.HasPrefix(lines.Bytes(), []byte("ended <nil> ")) {
			done = true
		}
		if _, err := fmt.Sscanf(lines.Text(), "durable %d", &n); err != nil {
			continue
		}
		if first && n < before {
			t.Errorf("%d bytes were durable, it resumes at %d", before, n)
		}
		first, durable = false, n
		more--
		if more == 0 {
			kill.Reset(time.Duration(rng.IntN(6000)) * time.Microsecond)
		}
	}
	_ = cmd.Wait() // killed, most likely
	return durable, done
}
