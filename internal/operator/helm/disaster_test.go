package helm

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/host/bootstrap"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

func (*fakeNodes) BackupSettings(context.Context) (catalog.Backup, error) {
	return catalog.Backup{}, nil
}

func (*fakeNodes) ConfigureBackup(context.Context, catalog.Backup) error { return client.ErrUsage }

// disasterEnv is a release of three pods, whose HTTPS ports are real while they have no data.
type disasterEnv struct {
	*testEnv
	*fakeNodes
	ports  map[string]string // by a pod's address; testEnv.mu guards it
	volume string
	backup catalog.Backup
	outage bool
	// recoveries and restores are those that were no dry run.
	recoveries [][]wire.NodeID
	restores   []wire.NodeID
	// failure is what their work returns.
	failure error
}

func newDisasterEnv(t *testing.T) *disasterEnv {
	w := &disasterEnv{testEnv: newTestEnv(t), ports: map[string]string{}, volume: t.TempDir()}
	w.fakeNodes, w.evidenceTimeout = &w.nodes, time.Nanosecond
	w.upgrade(3)
	w.Dial = func(context.Context, client.Config) (Nodes, error) { return w, nil }
	w.dialHTTP = func(_ context.Context, network, addr string) (net.Conn, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.ports[addr] == "" {
			return nil, errors.New("the pod is silent")
		}
		return net.Dial(network, w.ports[addr])
	}
	for ordinal := range 3 {
		w.put("pods/"+w.pod(ordinal), []byte("{}"))
		w.put("persistentvolumeclaims/"+w.claim(ordinal), []byte("{}"))
	}
	return w
}

func (w *disasterEnv) Survey(ctx context.Context) (client.Status, error) {
	st, err := w.Status(ctx)
	for i := range st.Nodes {
		st.Nodes[i].Reached = st.Nodes[i].State == "up"
	}
	st.Verdict = protocol.Healthy
	if w.outage {
		st.Findings = []protocol.Finding{{Level: protocol.LevelOutage, Text: "no leader in group 1"}}
	}
	return st, err
}

func (w *disasterEnv) BackupSettings(context.Context) (catalog.Backup, error) { return w.backup, nil }

func (w *disasterEnv) ConfigureBackup(_ context.Context, b catalog.Backup) error {
	w.backup = b
	return nil
}

// identity returns the certificate that a pod would start with now.
func (w *disasterEnv) identity(ordinal int) (source *pki.Source) {
	_, name, err := w.readNodeCertificate(w.Context(), ordinal)
	w.must(err)
	data := w.secret(w.nodeSecret(ordinal))
	_, err = inDirectory(
		files{pki.CAFile: data[pki.CAFile], pki.NodeFile: data[certKey], pki.NodeKeyFile: data[privateKey]},
		func(dir string) (err error) {
			source, err = pki.OpenNode(dir, name.Cluster, name.Node)
			return err
		},
	)
	w.must(err)
	return source
}

// announce has a pod say that it has no data.
func (w *disasterEnv) announce(ordinal int) net.Listener {
	socket, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	w.must(err)
	l := AnnounceEmpty(socket, w.identity(ordinal), log.New(io.Discard, "", 0))
	w.Cleanup(func() { _ = l.Close() })
	w.setPort(ordinal, l.Addr().String())
	w.put("pods/"+w.pod(ordinal), []byte("{}"))
	return l
}

func (w *disasterEnv) setPort(ordinal int, addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ports[w.host(ordinal)+":7480"] = addr
}

// silence takes the nodes of some pods down, and lose also has the pods say that they have no data.
func (w *disasterEnv) silence(ordinals ...int) {
	w.leaderless = true
	for i := range w.members {
		if n := &w.members[i]; n.State == "up" && slices.Contains(ordinals, ordinalOf(n.ID)) {
			n.State = "down"
		}
	}
}

func (w *disasterEnv) lose(ordinals ...int) {
	w.silence(ordinals...)
	for _, ordinal := range ordinals {
		w.announce(ordinal)
	}
	if len(ordinals) == 3 {
		w.members, w.backup, w.volume = nil, catalog.Backup{}, w.TempDir()
	}
}

// finish has all pods serve under the roster's ids, and runs the last job.
func (w *disasterEnv) finish(want ...wire.NodeID) {
	w.Helper()
	for ordinal := range 3 {
		w.setPort(ordinal, "")
		w.put("pods/"+w.pod(ordinal), []byte("{}"))
	}
	w.leaderless = false
	w.upgrade(3)
	w.wantUp(want...)
}

func (w *disasterEnv) recover(confirmed time.Time) error {
	return w.Recover(w.Context(), confirmed, func(_ context.Context, q Recovery) error {
		if q.DryRun {
			return nil
		}
		w.recoveries, w.leaderless = append(w.recoveries, q.Gone), false
		for _, id := range q.Gone {
			w.find(id).State = "removed"
		}
		return w.failure
	})
}

func (w *disasterEnv) restore(confirmed time.Time) error {
	return w.Restore(w.Context(), confirmed, w.volume, func(_ context.Context, q Restoration) (catalog.Backup, error) {
		if !q.DryRun {
			w.restores = append(w.restores, q.Node)
			w.writeCatalog(q.Node, true)
		}
		return catalog.Backup{To: "s3://b/p", Timeline: "old", Series: 7}, w.failure
	})
}

func (w *disasterEnv) writeCatalog(id wire.NodeID, born bool) {
	w.must(os.MkdirAll(filepath.Join(w.volume, nodeDir(id)), 0o700))
	c, err := catalog.Open(catalogPath(w.volume, nodeDir(id)), catalog.Options{})
	w.must(err)
	if born {
		ca := bootstrap.AuthorityOf(w.identity(0).Current())
		w.must(c.Bootstrap(
			(&bootstrap.Plan{
				Name:        "flotilla",
				Authority:   ca,
				Nodes:       map[wire.NodeID]string{id: "a:1"},
				Groups:      1,
				Replication: 1,
			}).Of(id),
		))
	}
	w.must(c.Close())
}

func (w *disasterEnv) wantRestarted(want ...int) {
	w.Helper()
	for ordinal := range 3 {
		if deleted := w.object("pods/"+w.pod(ordinal)) == nil; deleted != slices.Contains(want, ordinal) {
			w.Fatalf("pod %d is deleted: %v", ordinal, deleted)
		}
	}
}

func TestARecoveryNeedsEachPodsOwnWord(t *testing.T) {
	w := newDisasterEnv(t)
	w.lose(1)
	w.silence(2)
	w.refuses(w.recover(time.Now()), "pod f-2 does not say")
	w.setPort(2, w.announce(1).Addr().String()) // a stale address
	w.refuses(w.recover(time.Now()), "pod f-2 does not say")
	w.lose(2)
	w.refuses(w.restore(time.Now()), "pod f-0 does not say")
	w.refuses(w.recover(time.Time{}), "only the plan")
	if len(w.recoveries)+len(w.restores) > 0 {
		t.Fatalf("recovered %v and restored %v", w.recoveries, w.restores)
	}
	w.must(w.recover(time.Now()))
	w.wantRestarted(1, 2)
	w.finish(1, 102, 103)
}

func TestAConfirmationCountsOnceAndForAnHour(t *testing.T) {
	w, first := newDisasterEnv(t), time.Now().Add(-time.Minute)
	w.lose(1, 2)
	w.refuses(w.recover(first.Add(-time.Hour)), "more than an hour old")
	w.refuses(w.recover(first.Add(time.Hour)), "in the future")
	w.must(w.recover(first))
	w.must(w.recover(first))
	w.finish(1, 102, 103)
	w.must(w.recover(first))
	w.lose(0, 1)
	w.refuses(w.recover(first), "was used already")
	w.lose(0, 1, 2)
	w.refuses(w.restore(first), "was used already")
	w.refuses(w.recover(time.Now()), "no pod has data")
	if len(w.recoveries) != 1 || len(w.restores) != 0 {
		t.Errorf("recovered %v and restored %v", w.recoveries, w.restores)
	}
}

func TestAnIncompleteRecoveryGoesOnWithTheSameNodes(t *testing.T) {
	w, confirmed := newDisasterEnv(t), time.Now()
	w.lose(1, 2)
	w.failure = errors.New("a keyspace is not back")
	if err := w.recover(confirmed); !errors.Is(err, w.failure) {
		t.Fatal(err)
	}
	w.wantRestarted(1, 2)
	w.finish(1, 102, 103)
	w.failure = nil
	w.must(w.recover(confirmed))
	if len(w.recoveries) != 2 || !slices.Equal(w.recoveries[1], []wire.NodeID{2, 3}) {
		t.Errorf("recovered without %v", w.recoveries)
	}
}

func TestARestoreMakesOneClusterHoweverOftenItIsRepeated(t *testing.T) {
	w, confirmed := newDisasterEnv(t), time.Now()
	w.lose(0, 1, 2)
	w.refuses(w.restore(time.Time{}), "only the plan")
	w.failure = errors.New("killed before it wrote the roster")
	err := w.restore(confirmed)
	if !errors.Is(err, w.failure) || !strings.HasPrefix(w.file(0), "node-id: 1\n") {
		t.Fatalf("%v; the first pod has:\n%s", err, w.file(0))
	}

	w.failure = nil
	for _, again := range []time.Time{confirmed, confirmed, confirmed.Add(time.Second)} {
		w.put("pods/f-0", []byte("{}")) // as if the job had ended before it deleted the pod
		w.must(w.restore(again))
		w.wantRestarted(0)
	}
	if !slices.Equal(w.restores, []wire.NodeID{101, 201}) || !strings.Contains(w.file(0), "/data/node-201\n") {
		t.Fatalf("restored %v; the first pod has:\n%s", w.restores, w.file(0))
	}

	w.finish(201, 2, 3)
	if !w.backup.Equal(catalog.Backup{To: "s3://b/p"}) {
		t.Errorf("the backup is %+v", w.backup)
	}

	w.backup = catalog.Backup{}
	w.upgrade(3)
	if !w.backup.IsZero() {
		t.Error("a later upgrade has started a backup that was stopped")
	}
}

func TestFinishWaitsUntilAllServeAfterAStep(t *testing.T) {
	w := newDisasterEnv(t)
	w.lose(1, 2)
	w.must(w.recover(time.Now()))
	list, err := w.readRoster(t.Context())
	w.must(err)
	for _, id := range []wire.NodeID{102, 103} {
		if w.checkServing(t.Context(), list) == nil {
			t.Errorf("node %d is not waited for", id)
		}
		w.members = append(w.members, client.NodeStatus{ID: id, State: "up"})
	}

	w.outage = true
	ctx, cancel := context.WithTimeout(t.Context(), pollInterval)
	defer cancel()
	if w.Finish(ctx) == nil {
		t.Error("Finish has passed during an outage")
	}
}

func TestARestoreInANewKubernetesCluster(t *testing.T) {
	w := newDisasterEnv(t)
	ca := w.object("secrets/f-ca")
	w.mu.Lock()
	clear(w.objects)
	w.mu.Unlock()
	w.members, w.RestoreClaim = nil, []byte(`{"accessModes":["ReadWriteOnce"]}`)
	w.refuses(w.Prepare(t.Context(), 3), "f-ca is gone")
	w.put("secrets/f-ca", ca)
	w.must(w.Prepare(t.Context(), 3))
	if strings.Contains(w.file(0), "initial-cluster") || w.object("persistentvolumeclaims/data-f-0") == nil {
		t.Fatalf("want a claim, and a pod that founds nothing:\n%s", w.file(0))
	}

	// the value is still in Git
	w.refuses(w.restore(time.Now().Add(-2*time.Hour)), "more than an hour old")
	w.put("persistentvolumeclaims/data-f-2", []byte("{}"))
	w.refuses(w.restore(time.Now()), "pod f-2 does not say")
	w.put("persistentvolumeclaims/data-f-2", nil)
	w.writeCatalog(301, true)
	w.refuses(w.restore(time.Now()), "pod f-0 does not say")
	w.volume = t.TempDir()
	w.must(w.restore(time.Now()))
	w.finish(101, 2, 3)
}

func TestWhatCountsAsData(t *testing.T) {
	w := newDisasterEnv(t)
	w.writeCatalog(2, true)
	w.writeCatalog(102, false)
	if !HoldsData(w.volume, 2) || HoldsData(w.volume, 102) {
		t.Error("want the data of a node to count, but neither that of a removed one nor an empty catalog")
	}
	w.must(os.WriteFile(catalogPath(w.volume, nodeDir(102)), []byte("damaged"), 0o600))
	if !HoldsData(w.volume, 102) {
		t.Error("a damaged catalog does not count")
	}
}

func TestANodeThatStartsTakesItsPortBack(t *testing.T) {
	w := newDisasterEnv(t)
	l := w.announce(0)
	if empty, _ := w.askEmpty(t.Context(), 1); empty[0] != 1 {
		t.Fatalf("the pod says %v", empty)
	}
	// as the first Accept does, which would run beside the next question
	l.(*returnedListener).takeBack()
	node := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: log.New(io.Discard, "", 0)}
	defer node.Close()
	port := tls.NewListener(l, w.identity(0).HTTPConfig())
	go func() { _ = node.Serve(port) }()
	if empty, _ := w.askEmpty(t.Context(), 1); empty[0] != wire.NoNode || !w.anyPodAnswers(t.Context(), 1) {
		t.Errorf("the node does not answer, or the pod still says %v", empty)
	}
}

func TestTheDomainOfPodsThatHaveStartedStays(t *testing.T) {
	w := newDisasterEnv(t)
	list, err := w.readRoster(t.Context())
	w.must(err)
	list.Founding, w.Domain = true, "corrected"
	w.must(w.writeRoster(t.Context(), list))
	w.announce(1)
	w.refuses(w.Prepare(t.Context(), 3), "their volumes keep those")
}
