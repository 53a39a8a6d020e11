//go:build e2e

package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
)

// pageRunner is the shell and the machines of somebody who follows one page. It has a directory and
// a block of loopback ports, to which localize moves the paths and addresses that the page names.
type pageRunner struct {
	t    *testing.T
	dir  string
	port int
	// running has the commands in the background, by name.
	running map[string]*job
}

// allowedTools are all that the runner's PATH has beside flotilla. So a block that lacks its mark
// cannot run dpkg or kubectl on the developer's machine.
const allowedTools = "cat cp curl date env etcd etcdctl grep head jq ls mkdir mv openssl rm sed seq sleep tail tr"

func newPageRunner(t *testing.T) *pageRunner {
	dir, err := os.MkdirTemp(testenv.FastDir(), "flotilla-manual-")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	r := &pageRunner{t: t, dir: dir, port: testenv.PortBlock(t), running: map[string]*job{}}
	// for a busy machine
	r.write(".variables", `etcdctl() { command etcdctl --dial-timeout 30s --command-timeout 30s "$@"; }`)
	must(r.t, os.Mkdir(r.path("bin"), 0o700))
	must(r.t, os.Mkdir(r.path("mnt"), 0o700))
	program, err := testbed.Flotilla.Path()
	must(r.t, err)
	must(r.t, os.Symlink(program, r.path("bin/flotilla")))
	for tool := range strings.FieldsSeq(allowedTools) {
		if path, err := exec.LookPath(tool); err == nil { // otherwise the page that needs it fails
			must(r.t, os.Symlink(path, r.path("bin/"+tool)))
		}
	}
	return r
}

func (r *pageRunner) path(name string) string { return filepath.Join(r.dir, name) }

func (r *pageRunner) has(name string) bool {
	_, err := os.Stat(r.path(name))
	return err == nil
}

func (r *pageRunner) write(name, s string) { must(r.t, os.WriteFile(r.path(name), []byte(s), 0o600)) }

func (r *pageRunner) address(offset int) string { return fmt.Sprint("127.0.0.1:", r.port+offset) }

var (
	exampleProgram = regexp.MustCompile(`go run \./examples/(\w+)`)
	addressInText  = regexp.MustCompile(`\w+://[\w.-]+|\b\d+\.\d+\.\d+\.\d+`)
	plainCurl      = regexp.MustCompile(`^curl (?:-X (\w+) )?(http://\S+)$`)
)

// localize puts the runner's addresses, paths and programs in the place of those in text.
// /etc/flotilla is that of node 1.
func (r *pageRunner) localize(text string) string {
	for _, m := range exampleProgram.FindAllStringSubmatch(text, -1) {
		if !r.has("bin/" + m[1]) {
			must(r.t, testenv.BuildPackage("flotilla/examples/"+m[1], r.path("bin/"+m[1])))
		}
	}

	if strings.Contains(text, "scripts/cluster.sh up") {
		r.installClusterScript()
	}

	pairs := []string{
		"scripts/cluster.sh",
		"cluster_script",
		".cluster/flotilla",
		"flotilla",
		"go run ./examples/service",
		fmt.Sprint("service -port ", r.port),
		"go run ./examples/",
		"",
		"go run ./cmd/",
		"",
		"/etc/flotilla",
		r.path("machine-1"),
		"/mnt/",
		r.path("mnt") + "/",
		"old-etcd:2379",
		r.address(oldEtcdPorts),
		"etcd-1:2379",
		r.address(oldEtcdPorts),
		"etcd-2:2379",
		r.address(oldEtcdPorts + 1),
		"etcd-3:2379",
		r.address(oldEtcdPorts + 2),
		// those of dev and of scripts/cluster.sh
		"127.0.0.1:7400",
		r.address(0),
		"127.0.0.1:2379",
		r.address(0),
		"127.0.0.1:2380",
		r.address(1),
		"127.0.0.1:2381",
		r.address(2),
		"site-a:2379",
		r.address(oldEtcdPorts),
		"site-a:7400",
		r.address(oldEtcdPorts + 1),
		// step-ca
		"10.0.0.9:9000",
		r.address(oldEtcdPorts),
	}
	for id := 1; id <= 9; id++ {
		host := fmt.Sprint("10.0.0.", id)
		pairs = append(
			pairs,
			host+":7400",
			r.address(id),
			host+":2379",
			r.address(10+id),
			host+":7480",
			r.address(20+id),
			host,
			"127.0.0.1",
			fmt.Sprint("127.0.0.1:840", id),
			r.address(id),
		)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// installClusterScript defines the shell function cluster_script, which runs scripts/cluster.sh
// with the runner's directory and program. The script's nodes outlive it, so the test stops them.
func (r *pageRunner) installClusterScript() {
	script, err := filepath.Abs("../scripts/cluster.sh")
	must(r.t, err)
	_, err = r.run(fmt.Sprintf(
		`cluster_script() { PATH=%q FLOTILLA_BIN=~/bin/flotilla FLOTILLA_CLUSTER_DIR=~/.cluster %q "$@"; }`,
		os.Getenv("PATH"), script,
	))
	must(r.t, err)
	r.t.Cleanup(func() {
		if out, err := r.shell(context.Background(), "cluster_script down").CombinedOutput(); err != nil {
			r.t.Errorf("stop the nodes of scripts/cluster.sh: %v\n%s", err, out)
		}
	})
}

// run runs a command to its end. The variables and functions that it sets stay for later commands.
func (r *pageRunner) run(command string) (string, error) {
	for _, address := range addressInText.FindAllString(command, -1) {
		// Such a URI is a name in a certificate, and is never dialled.
		isRole := strings.HasPrefix(address, "flotilla://")
		if !isRole && !strings.HasSuffix(address, "127.0.0.1") {
			r.t.Fatalf("$ %s\n%s is not on this machine, so the block needs the mark unrun", command, address)
		}
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*waitTimeout)
	defer cancel()
	if m := plainCurl.FindStringSubmatch(command); m != nil {
		return curl(ctx, m[1], m[2])
	}
	out, err := r.shell(ctx, "trap '{ export -p; declare -f; } >~/.variables' EXIT\n"+command).CombinedOutput()
	return string(out), err
}

// must runs a command that is not on the page.
func (r *pageRunner) must(format string, args ...any) string {
	command := r.localize(fmt.Sprintf(format, args...))
	out, err := r.run(command)
	if err != nil {
		r.t.Fatalf("$ %s\n%s\nerror: %v", command, out, err)
	}
	return out
}

// start runs a command until it is killed or the test ends.
func (r *pageRunner) start(command string) *job {
	ctx, cancel := context.WithCancel(r.t.Context())
	cmd := r.shell(ctx, "exec "+command)
	j := &job{kill: sync.OnceFunc(func() {
		cancel()
		_ = cmd.Wait()
	})}
	cmd.Stdout, cmd.Stderr = j, j
	must(r.t, cmd.Start())
	j.process = cmd.Process
	r.t.Cleanup(func() {
		j.kill()
		if r.t.Failed() {
			out, _ := j.output()
			r.t.Logf("in the background: $ %s\n%s", command, out[max(0, len(out)-2000):])
		}
	})
	return j
}

func (r *pageRunner) shell(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-ec", ". ~/.variables; set -a\n"+script)
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = r.dir, testbed.EndWithParent(), waitTimeout
	port := strconv.Itoa(r.port)
	// The developer's own variables could name a real cluster. A reader has a terminal, and so
	// gets tables.
	cmd.Env = []string{
		"HOME=" + r.dir, "TMPDIR=" + r.dir, "PATH=" + r.path("bin"), "GOGC=" + os.Getenv("GOGC"),
		"FLOTILLA_OUTPUT=table", "FLOTILLA_BASE_PORT=" + port, "FLOTILLA_ETCD_PORT=" + port,
		"FLOTILLA_TIMEOUT=30s", // for a busy machine
	}
	return cmd
}

// controlNodes carries out "start-node ID..." or "kill-node ID...", and reports whether the command
// was one of them.
func (r *pageRunner) controlNodes(command string) bool {
	verb, list, _ := strings.Cut(command, " ")
	ids := strings.Fields(list)
	switch verb {
	case "kill-node":
		for _, id := range ids {
			r.running["node "+id].kill()
		}
	case "start-node":
		for _, id := range ids {
			if !r.has("machine-" + id) {
				r.installNode(id)
			}
			r.running["node "+id] = r.start(fmt.Sprintf(
				"flotilla serve --config machine-%[1]s/flotilla.yaml --tls-dir machine-%[1]s/tls",
				id,
			))
		}
		for _, id := range ids {
			r.await(step{command, "ready ..."}, r.running["node "+id].output)
		}
	default:
		return false
	}
	return true
}

// installNode copies tls-ID and node-ID.yaml to a node's machine. It makes those that the page has
// not made. The etcd port is told to use TLS, which is its default only off loopback.
func (r *pageRunner) installNode(id string) {
	if !r.has("tls-" + id) {
		r.must("flotilla cert node --ca ca --node-id %[1]s --host 10.0.0.%[1]s --out tls-%[1]s", id)
	}
	if file := "node-" + id + ".yaml"; !r.has(file) {
		peers := "join: 10.0.0.1:7400\n"
		if id <= "3" {
			peers = r.must("grep initial-cluster node-1.yaml")
		}
		r.write(file, r.localize(fmt.Sprintf(
			"node-id: %[1]s\nlisten: 10.0.0.%[1]s:7400\netcd-listen: 10.0.0.%[1]s:2379\n%s",
			id,
			peers,
		)))
	}

	r.must(
		`mkdir machine-%[1]s; cp -Rp tls-%[1]s machine-%[1]s/tls; cat node-%[1]s.yaml - >machine-%[1]s/flotilla.yaml <<END
data: $PWD/machine-%[1]s/data
tls-dir: $PWD/machine-%[1]s/tls
http: 10.0.0.%[1]s:7480
etcd-tls: true
END`,
		id,
	)
}

// curl stands in for the program, which a machine with only Go lacks.
func curl(ctx context.Context, method, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// job is a command in the background, and what it has printed so far.
type job struct {
	kill    func()
	process *os.Process
	mu      sync.Mutex
	text    bytes.Buffer
}

func (j *job) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(p)
}

func (j *job) output() (string, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String(), nil
}
