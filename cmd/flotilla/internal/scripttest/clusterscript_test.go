//go:build e2e

package scripttest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// TestClusterScriptUp: the commands that the script says to try work as they stand, and change
// nothing for a node that is started in the same shell. The README shows the line that starts a
// node.
func TestClusterScriptUp(t *testing.T) {
	t.Parallel()
	base := testenv.PortBlock(t)
	dir := filepath.Join(t.TempDir(), "my cluster") // the printed commands must quote it
	run := func(name string, args ...string) string {
		cmd := exec.Command(name, args...)
		cmd.Env = append(
			cmd.Environ(),
			"FLOTILLA_CLUSTER_DIR="+dir,
			"FLOTILLA_BIN=", // so that the script builds the program
			"FLOTILLA_NODES=3",
			"FLOTILLA_TIMEOUT=1m",
			"FLOTILLA_BASE_PORT="+strconv.Itoa(base),
		)
		// debug information would double the cost of linking
		cmd.Env = append(cmd.Env, "GOFLAGS="+os.Getenv("GOFLAGS")+" -ldflags=-s")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %v: %v:\n%s", name, args, err, out)
		}
		return string(out)
	}
	defer run("../../../../scripts/cluster.sh", "down", "--wipe")

	said := run("../../../../scripts/cluster.sh", "up")
	tries := strings.Split(said, "\ntry: ")[1:]
	if len(tries) != 2 || strings.Contains(said, "export") {
		t.Fatalf("want a put to kv and one to a keyspace, and no export:\n%s", said)
	}
	for _, try := range tries {
		if out := run("bash", "-c", try); !strings.Contains(out, `"key":"greeting"`) {
			t.Errorf("%q printed %q", try, out)
		}
	}
	run("../../../../scripts/cluster.sh", "status", "-o", "json")

	// A second up must not print ports on which the running nodes do not listen.
	moved := exec.Command("../../../../scripts/cluster.sh", "up")
	moved.Env = append(moved.Environ(), "FLOTILLA_CLUSTER_DIR="+dir, "FLOTILLA_ETCD_PORT="+strconv.Itoa(base+10))
	if out, err := moved.CombinedOutput(); err == nil || !strings.Contains(string(out), "down first") {
		t.Errorf("up with other ports: %v:\n%s", err, out)
	}

	readme, err := os.ReadFile("../../../../README.md")
	testenv.Must(t, err)
	address := func(offset int) string { return ":" + strconv.Itoa(base+offset) }
	_, serve, _ := strings.Cut(said, "node 1: ")
	serve, _, _ = strings.Cut(serve, "\n")
	serve = strings.NewReplacer(
		strings.ReplaceAll(dir, " ", `\ `), ".cluster",
		address(0)+" --etcd-tls", ":2379 --etcd-tls",
		address(0), ":7400", address(1), ":7401", address(2), ":7402", address(80), ":7480",
	).Replace(serve)
	if !strings.Contains(strings.ReplaceAll(string(readme), "\\\n  ", ""), "\n"+serve+"\n") {
		t.Errorf("README.md does not show the line that starts node 1:\n%s", serve)
	}
}
