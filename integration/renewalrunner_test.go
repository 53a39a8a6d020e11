//go:build e2e && long

package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
)

const renewalPage = "docs/renewal.md"

// These are the headings of renewalPage that have commands. A test follows each of them.
const (
	startStepCA      = "Start step-ca"
	addHolder        = "Add a holder"
	firstCertificate = "Issue its first certificate"
	changeKey        = "Replace a private key"
	shutOut          = "Shut a holder out"
)

// pageValidity is the validity that the page chooses, and shortValidity that of a test which waits
// for an expiry. step-ca adds a minute at the front, and the daemon renews when a third of the sum
// is left, so these are renewed every 14 to 20 s. A shorter validity does not work, because a node
// loads its files only once they have stayed the same for 5 to 10 s.
const (
	pageValidity  = "720h"
	shortValidity = "1m"
)

// holder is a node or a client that gets its certificate from step-ca. Its files are named after
// kind, which is "node" or "client", and it uses them in dir.
type holder struct{ provisioner, kind, dir string }

// These are the holders that the page adds.
var (
	nodeHolders = []holder{
		{"node-1", "node", "machine-1/tls"},
		{"node-2", "node", "machine-2/tls"},
		{"node-3", "node", "machine-3/tls"},
	}
	adminHolder  = holder{"ada", "client", "tls-client"}
	tenantHolder = holder{"team-a-2027", "client", "team-a"}
	allHolders   = append(slices.Clone(nodeHolders), adminHolder, tenantHolder)
)

// renewalRunner is somebody who follows renewalPage, with a real step-ca.
type renewalRunner struct {
	*pageRunner
	page string
	// sections has the blocks below each heading that has any.
	sections map[string][]block
}

// oneBuildOfStep keeps parallel tests from compiling step-ca several times at once.
var oneBuildOfStep sync.Mutex

// newRenewalRunner starts step-ca and adds the page's holders, with this validity.
func newRenewalRunner(t *testing.T, validity string) *renewalRunner {
	t.Parallel()
	r := &renewalRunner{pageRunner: newPageRunner(t), sections: map[string][]block{}}
	r.page = readSource(t, renewalPage)
	if validity != pageValidity {
		// By default, step-ca issues nothing below five minutes.
		r.page = strings.ReplaceAll(r.page, "--x509-max-dur "+pageValidity, "--x509-min-dur "+validity)
		r.page = strings.ReplaceAll(r.page, pageValidity, validity)
	}

	for section := range strings.SplitSeq(r.page, "\n## ") {
		heading, _, _ := strings.Cut(section, "\n")
		if blocks := blocksToRun(t, renewalPage, section); len(blocks) > 0 {
			r.sections[heading] = blocks
		}
	}
	got := slices.Sorted(maps.Keys(r.sections))
	want := slices.Sorted(slices.Values([]string{startStepCA, addHolder, firstCertificate, changeKey, shutOut}))
	if !slices.Equal(got, want) {
		t.Fatalf("%s has commands under %q, and the tests follow %q", renewalPage, got, want)
	}

	oneBuildOfStep.Lock()
	_, err := testbed.Output(exec.Command("bash", "-c", `. ../scripts/lib/stepca.sh && step_programs "$0"`, r.path("bin")))
	oneBuildOfStep.Unlock()
	must(t, err)

	r.write("step-ca.tpl", readSource(t, "deploy/step-ca.tpl"))
	r.follow(startStepCA)
	r.follow(addHolder)
	return r
}

// blocks returns the blocks of a section. replacements are pairs of old and new words.
func (r *renewalRunner) blocks(heading string, replacements ...string) []block {
	blocks := slices.Clone(r.sections[heading])
	for i := range blocks {
		blocks[i].text = strings.NewReplacer(replacements...).Replace(blocks[i].text)
	}
	return blocks
}

func (r *renewalRunner) follow(heading string) { r.runBlocks(r.sections[heading]) }

// onHoldersMachine returns a command that runs without the files and settings of step-ca's machine.
func onHoldersMachine(command string) string {
	return "(export STEPPATH=~/nothing\n" + command + "\n)"
}

// issue writes the first certificate of h to the new directory dir.
func (r *renewalRunner) issue(h holder, dir string) {
	blocks := r.blocks(firstCertificate, "node-1", h.provisioner, "tls-1", dir, "/node.", "/"+h.kind+".")
	atHolder := &blocks[len(blocks)-1]
	atHolder.text = onHoldersMachine(atHolder.text)
	r.runBlocks(blocks)
}

// install follows docs/install.md with certificates of step-ca, and creates the page's tenant.
func (r *renewalRunner) install() {
	blocks := slices.DeleteFunc(
		blocksToRun(r.t, "docs/install.md", readSource(r.t, "docs/install.md")),
		func(b block) bool { return strings.Contains(b.text, "flotilla cert ") },
	)
	starts := slices.IndexFunc(blocks, func(b block) bool { return strings.HasPrefix(b.text, "start-node") })
	r.runBlocks(blocks[:starts])
	// Each daemon starts at once, since on a busy machine these steps may outlast a short validity.
	for i, h := range nodeHolders {
		r.issue(h, fmt.Sprint("tls-", i+1))
		r.installNode(fmt.Sprint(i + 1))
		r.startDaemon(h)
	}
	for _, h := range []holder{adminHolder, tenantHolder} {
		r.issue(h, h.dir)
		r.startDaemon(h)
	}
	r.runBlocks(blocks[starts:])
	r.must("flotilla keyspace create team-a")
}

var execStart = regexp.MustCompile(`(?m)^ExecStart=(.*)`)

// renewCommand returns the command of the page's systemd unit, for the files of h.
func (r *renewalRunner) renewCommand(h holder) string {
	files := strings.NewReplacer(" ca.crt", " "+h.dir+"/ca.crt", " node.", " "+h.dir+"/"+h.kind+".")
	return r.localize(files.Replace(execStart.FindStringSubmatch(r.page)[1]))
}

func (r *renewalRunner) startDaemon(h holder) {
	daemon := r.start("env STEPPATH=nothing " + r.renewCommand(h))
	r.running[h.provisioner] = daemon
	r.await(step{"the daemon of " + h.provisioner, "... first renewal in ..."}, daemon.output)
}

// renewNow renews the certificate of h once, and returns what step has printed.
func (r *renewalRunner) renewNow(h holder) (string, error) {
	return r.run(onHoldersMachine(strings.Replace(r.renewCommand(h), "--daemon", "--force", 1)))
}

// certificate returns the certificate that h has in its directory.
func (r *renewalRunner) certificate(h holder) *x509.Certificate {
	var pair tls.Certificate
	// The daemon writes the file in place, so one try may find a part of it.
	must(r.t, poll.Every(100*time.Millisecond).For(waitTimeout).Retry(r.t.Context(), func(context.Context) (err error) {
		pair, err = r.keyPair(h)
		return err
	}))
	return pair.Leaf
}

func (r *renewalRunner) keyPair(h holder) (tls.Certificate, error) {
	stem := r.path(filepath.Join(h.dir, h.kind))
	return tls.LoadX509KeyPair(stem+".crt", stem+".key")
}

// outlivePresentCertificates waits until every certificate that a holder has now has expired.
func (r *renewalRunner) outlivePresentCertificates() {
	var last time.Time
	for _, h := range allHolders {
		if end := r.certificate(h).NotAfter; end.After(last) {
			last = end
		}
	}
	time.Sleep(time.Until(last) + time.Second) // a certificate is valid through its last second
}

// reloadNodes does what `systemctl reload flotilla` does at each node.
func (r *renewalRunner) reloadNodes() {
	for i := range nodeHolders {
		node := r.running[fmt.Sprint("node ", i+1)]
		reloads := func() int {
			out, _ := node.output()
			return strings.Count(out, "certificates reloaded")
		}
		before := reloads()
		must(r.t, node.process.Signal(syscall.SIGHUP))
		r.eventually("a node reloads its certificates", func(context.Context) error {
			if reloads() == before {
				return fmt.Errorf("node %d has not", i+1)
			}
			return nil
		})
	}
}

// eventually repeats try until it succeeds. It allows for the minute that the daemon waits after a
// failed renewal.
func (r *renewalRunner) eventually(what string, try func(context.Context) error) {
	r.t.Helper()
	if err := poll.Every(250*time.Millisecond).For(time.Minute+waitTimeout).Retry(r.t.Context(), try); err != nil {
		r.t.Fatalf("%s: %v", what, err)
	}
}

func (r *renewalRunner) awaitHealthy() {
	r.runBlocks([]block{{
		language: "console",
		how:      "eventually",
		text:     "$ flotilla status\nhealthy: 3 of 3 nodes up, ...",
	}})
}

// keyspaceClient is a Store at the etcd port of one node.
type keyspaceClient struct{ kv pb.KVClient }

// dial returns a client of h at a node. As etcd's Go client does, it reads ca.crt once, and its
// certificate at each handshake.
func (r *renewalRunner) dial(h holder, node int) keyspaceClient {
	trusted, err := os.ReadFile(r.path(h.dir + "/ca.crt"))
	must(r.t, err)
	config := &tls.Config{
		RootCAs: x509.NewCertPool(),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := r.keyPair(h)
			return &pair, err
		},
	}
	config.RootCAs.AppendCertsFromPEM(trusted)
	conn, err := grpc.NewClient(
		"passthrough:///"+r.localize(fmt.Sprintf("10.0.0.%d:2379", node)),
		grpc.WithNoProxy(),
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
	)
	must(r.t, err)
	r.t.Cleanup(func() { _ = conn.Close() })
	return keyspaceClient{pb.NewKVClient(conn)}
}

// Put is unconditional, which is all that WriteLoad needs. It pauses first, so that a load leaves
// the processors to the nodes, also while its puts fail at once.
func (c keyspaceClient) Put(ctx context.Context, key string, value []byte, _ *uint64) (uint64, error) {
	testbed.Sleep(ctx, 20*time.Millisecond)
	reply, err := c.kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value})
	return uint64(reply.GetHeader().GetRevision()), err
}

func (c keyspaceClient) Get(ctx context.Context, key string) (value []byte, revision uint64, found bool, _ error) {
	var reply *pb.RangeResponse
	// A connection may end, or a busy machine may hold an election, while the keys are read back.
	err := poll.Every(250*time.Millisecond).For(waitTimeout).Retry(ctx, func(ctx context.Context) (err error) {
		reply, err = c.kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		return err
	})
	if err != nil || len(reply.Kvs) == 0 {
		return nil, 0, false, err
	}
	return reply.Kvs[0].Value, uint64(reply.Kvs[0].ModRevision), true, nil
}

// startLoad starts a program of the tenant that writes through every node, and returns the function
// that stops it.
func (r *renewalRunner) startLoad(load *WriteLoad, prefix string) (stop func()) {
	var stores []Store
	for i := range nodeHolders {
		stores = append(stores, r.dial(tenantHolder, i+1))
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	var writers sync.WaitGroup
	writers.Go(func() { load.Fill(ctx, stores, len(stores), prefix, 0) })
	stop = func() {
		cancel()
		writers.Wait()
	}
	r.t.Cleanup(stop)
	return stop
}

// awaitWrites waits until the load has had further puts acknowledged.
func (r *renewalRunner) awaitWrites(load *WriteLoad, when string) {
	r.t.Helper()
	before, _, _ := load.Counts()
	r.eventually("the tenant writes "+when, func(context.Context) error {
		if now, _, _ := load.Counts(); now < before+30 {
			return fmt.Errorf("only %d further puts are acknowledged", now-before)
		}
		return nil
	})
}
