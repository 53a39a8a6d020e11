//go:build e2e

package scripttest

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/serve"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
)

// A node whose log has no reader becomes ready and stops cleanly.
func TestNodeOutlivesItsLogReader(t *testing.T) {
	base := testenv.PortBlock(t)
	reader, log, errPipe := os.Pipe()
	if err := errors.Join(errPipe, reader.Close()); err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir := t.TempDir()
	for _, args := range []string{
		"cert init --out ca",
		"cert node --ca ca --node-id 1 --host 127.0.0.1 --out tls",
		"serve --node-id 1 --bootstrap --groups 1 --data d --tls-dir tls --listen " + shell.Loopback(base) +
			" --http " + shell.Loopback(base+serve.DevHTTPOffset),
		"dev --nodes 1 --groups 1 --data dev --log-level info --base-port " + strconv.Itoa(base),
	} {
		// TestMain puts it on the path
		cmd := exec.CommandContext(ctx, "flotilla", strings.Fields(args)...)
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir}
		if !strings.HasPrefix(args, "cert") {
			cmd.Stderr = log
		}

		out, err := cmd.StdoutPipe()
		err = errors.Join(err, cmd.Start())
		if err != nil {
			t.Fatal(err)
		}

		for lines := bufio.NewScanner(out); lines.Scan(); {
			if strings.HasPrefix(lines.Text(), "ready ") {
				err = cmd.Process.Signal(syscall.SIGTERM)
			}
		}

		err = errors.Join(err, cmd.Wait())
		if err != nil {
			t.Errorf("%s: %v", args, err)
		}
	}
}
