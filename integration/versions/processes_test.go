//go:build e2e && upgrade

package versions_test

import (
	"flag"
	"fmt"
	"go/version"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

var release = flag.String("release", "d4ebc0350", "the commit of the last release")

// patience bounds each wait for a process.
const patience = time.Minute

// program is a build of package program, and the version of the machine that it plays.
type program struct {
	bin   string
	knows int
}

// buildCurrent builds the command in a folder below this one.
func buildCurrent(t *testing.T, folder string) string {
	bin := filepath.Join(t.TempDir(), "current")
	check(t, testenv.BuildPackage("flotilla/integration/versions/"+folder, bin))
	return bin
}

// buildReleased builds today's form of that command inside the source of the release.
func buildReleased(t *testing.T, folder string) string {
	source := t.TempDir()
	run := func(name string, args ...string) {
		t.Helper()
		_, err := testbed.Output(testbed.Command(t.Context(), name, args...))
		check(t, err)
	}
	packed, bin := filepath.Join(source, "source.tar"), filepath.Join(source, "released")
	run("git", "-C", "../..", "archive", "-o", packed, *release)
	run("tar", "-x", "-C", source, "-f", packed)
	here := filepath.Join(source, "integration", "versions")
	check(t, os.RemoveAll(here)) // the release has its own form of this folder
	check(t, os.CopyFS(here, os.DirFS(".")))
	// The release's go.mod may name an older Go than this folder is written in.
	language := "-gcflags=flotilla/integration/versions/...=-lang=" + version.Lang(runtime.Version())
	// With -trimpath, Go's build cache has the release from the last run.
	run("go", "build", "-C", here, "-trimpath", "-buildvcs=false", language, "-o", bin, "./"+folder)
	return bin
}

// processes is a cluster of real processes on loopback.
type processes struct {
	t       *testing.T
	dir     string
	port    int
	flags   []string
	running map[int]*testbed.Process
}

func newProcesses(t *testing.T, dir string, flags ...string) *processes {
	c := &processes{t: t, dir: dir, port: testenv.PortBlock(t), flags: flags, running: map[int]*testbed.Process{}}
	t.Cleanup(func() {
		for _, p := range c.running {
			testenv.NoError(t, p.Kill())
		}
	})
	return c
}

func (c *processes) log(id int) string { return filepath.Join(c.dir, fmt.Sprint(c.port+id, ".log")) }

func (c *processes) start(id int, p program) {
	c.t.Helper()
	args := append([]string{
		fmt.Sprint("-id=", id),
		fmt.Sprint("-port=", c.port),
		fmt.Sprint("-knows=", p.knows),
		"-dir=" + c.dir,
	}, c.flags...)
	process, err := testbed.StartProcess(p.bin, c.log(id), args...)
	check(c.t, err)
	c.running[id] = process
}

// found starts the three nodes of a new cluster. The first one creates the CA.
func (c *processes) found(programs ...program) {
	c.t.Helper()
	for i, p := range programs {
		c.start(i+1, p)
		c.await(i+1, "livez")
	}
	c.await(1, "readyz?whole")
}

func (c *processes) stop(id int) {
	c.t.Helper()
	_, err := c.running[id].Stop(testenv.Context(c.t, patience))
	check(c.t, err)
	delete(c.running, id)
}

// roll restarts a node with another program, and waits until the cluster is whole again.
func (c *processes) roll(id int, p program) {
	c.t.Helper()
	c.stop(id)
	c.start(id, p)
	c.await(id, "readyz?whole")
	c.await(id, "x/get")
}

// ask returns the status and the body of a node's answer.
func (c *processes) ask(id int, path string) (status int, body string, _ error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience}
	answer, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/%s", c.port+id, path))
	if err != nil {
		return 0, "", err
	}
	defer answer.Body.Close()
	content, err := io.ReadAll(answer.Body)
	return answer.StatusCode, string(content), err
}

func (c *processes) until(try func() error) {
	c.t.Helper()
	poll.Every(100*time.Millisecond).For(patience).Must(c.t, try)
}

// await repeats a request until it succeeds, and returns the answer.
func (c *processes) await(id int, path string) string {
	c.t.Helper()
	return c.awaitAnswer(id, path, http.StatusOK, "")
}

// awaitAnswer repeats a request until its answer has the status and contains text.
func (c *processes) awaitAnswer(id int, path string, want int, text string) (body string) {
	c.t.Helper()
	c.until(func() error {
		status, got, err := c.ask(id, path)
		body = got
		if status != want || !strings.Contains(body, text) {
			return fmt.Errorf("%s at node %d: %d %q, %v; want %d and %q", path, id, status, body, err, want, text)
		}
		return nil
	})
	return body
}

// wantRefusal repeats a request until it is refused with text. It must never succeed.
func (c *processes) wantRefusal(id int, path, text string) {
	c.t.Helper()
	c.until(func() error {
		status, body, err := c.ask(id, path)
		if status == http.StatusOK {
			c.t.Fatalf("%s has succeeded at node %d", path, id)
		}
		if status != http.StatusConflict || !strings.Contains(body, text) {
			return fmt.Errorf("%s at node %d: %d %q, %v; want %q", path, id, status, body, err, text)
		}
		return nil
	})
}

// wantEnd starts a node that must end by itself with text, before its machine has met anything new.
func (c *processes) wantEnd(id int, p program, text string) {
	c.t.Helper()
	check(c.t, os.RemoveAll(c.log(id)))
	c.start(id, p)
	exit, err := c.running[id].Wait(testenv.Context(c.t, patience))
	check(c.t, err)
	delete(c.running, id)
	log, err := os.ReadFile(c.log(id))
	check(c.t, err)
	metNew := strings.Contains(string(log), "unknown command") || strings.Contains(string(log), "unknown state")
	if exit.Code != 1 || !strings.Contains(exit.LastLines, text) || metNew {
		c.t.Fatalf("node %d has ended with %d, want 1 and %q:\n%s", id, exit.Code, text, log)
	}
	c.t.Log(exit.LastLines)
}
