package helm

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// testEnv is a release with an API server that only stores objects, and a cluster that does at once
// what it is asked. scripts/helm.sh has the real ones.
type testEnv struct {
	*testing.T
	*Release
	nodes fakeNodes

	mu      sync.Mutex
	objects map[string][]byte // by "secrets/NAME" and the like
	// applied is called with each object that is written, and may be nil.
	applied func(key string, object []byte)
	// read is called with the key of each object that is read, before the answer is sent, and may
	// be nil.
	read func(key string)
}

func newTestEnv(t *testing.T) *testEnv {
	t.Parallel()
	w := &testEnv{T: t, objects: map[string][]byte{}}
	server := httptest.NewTLSServer(w)
	t.Cleanup(server.Close)
	dir := t.TempDir()
	caData := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, content := range (files{"namespace": []byte("ns"), "token": []byte("secret\n"), "ca.crt": caData}) {
		w.must(os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}

	api, err := OpenKube(server.Listener.Addr().String(), dir)
	w.must(err)
	// a handshake for each request would take most of the tests' time
	api.client.HTTPClient.Transport.(*http.Transport).DisableKeepAlives = false
	w.Release = &Release{
		Name:     "f",
		Domain:   "test",
		Cluster:  "flotilla",
		Validity: 24 * time.Hour,
		API:      api,
		Log:      slog.New(slog.DiscardHandler),
		Dial:     func(context.Context, client.Config) (Nodes, error) { return &w.nodes, nil },
		dialHTTP: func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("no pod runs") },
	}
	return w
}

func (w *testEnv) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	_, key, _ := strings.Cut(r.URL.Path, "/v1/namespaces/ns/")
	switch object := w.object(key); {
	case r.Header.Get("Authorization") != "Bearer secret":
		out.WriteHeader(http.StatusUnauthorized)
	case r.Header.Get("Content-Type") == mergePatch.contentType: // the jobs patch only annotations
		var stored, patch struct{ Metadata map[string]any }
		var whole map[string]any
		err := errors.Join(
			json.Unmarshal(object, &stored),
			json.Unmarshal(object, &whole),
			json.NewDecoder(r.Body).Decode(&patch),
		)
		if err != nil {
			w.Error(err)
			return
		}
		stored.Metadata["annotations"], whole["metadata"] = patch.Metadata["annotations"], stored.Metadata
		object, _ = json.Marshal(whole)
		w.put(key, object)
	case r.Method == http.MethodPatch:
		version := versionField(object)
		object, _ = io.ReadAll(r.Body)
		object = bytes.Replace(object, []byte(","+version), nil, 1)
		if bytes.Contains(object, []byte(`"resourceVersion"`)) {
			out.WriteHeader(http.StatusConflict)
			return
		}
		w.put(key, object)
		if w.applied != nil {
			w.applied(key, object)
		}
	case object == nil:
		out.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodDelete:
		w.put(key, nil)
	default:
		if w.read != nil {
			w.read(key)
		}
		_, _ = out.Write(bytes.Replace(
			object, []byte(`"metadata":{"`), []byte(`"metadata":{`+versionField(object)+`,"`), 1,
		))
	}
}

// versionField returns the resourceVersion of a stored object, as a member of its metadata.
func versionField(object []byte) string {
	return fmt.Sprintf(`"resourceVersion":"%d"`, crc32.ChecksumIEEE(object))
}

func (w *testEnv) object(key string) []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.objects[key]
}

// put deletes the object if it is nil.
func (w *testEnv) put(key string, object []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.objects[key] = object
}

func (w *testEnv) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *testEnv) refuses(err error, text string) {
	w.Helper()
	if !errors.As(err, new(*RefusalError)) || !strings.Contains(err.Error(), text) {
		w.Fatalf("got %v, want a refusal with %q", err, text)
	}
}

// file returns a pod's configuration, or "" if it has none.
func (w *testEnv) file(ordinal int) string {
	var object struct{ Data map[string]string }
	w.must(json.Unmarshal(w.object("configmaps/f-roster"), &object))
	return object.Data[w.pod(ordinal)+".yaml"]
}

func (w *testEnv) secret(name string) files {
	w.Helper()
	data, err := w.readSecret(w.Context(), name)
	w.must(err)
	return data
}

// upgrade does what Helm does: the first job, the start of the pods, and the second job.
func (w *testEnv) upgrade(replicas int) {
	w.Helper()
	// the jobs wait forever for what never comes
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()

	w.must(w.Prepare(ctx, replicas))
	list, err := w.readRoster(w.Context())
	w.must(err)
	for ordinal, id := range list.IDs[:list.Replicas] {
		if n := w.nodes.find(id); n == nil {
			w.nodes.members = append(w.nodes.members, client.NodeStatus{
				ID:      id,
				Address: w.address(ordinal),
				State:   "up",
			})
		} else if n.State == "removed" {
			w.Fatalf("pod %d is the removed node %d", ordinal, id)
		}
	}
	w.must(w.Finish(ctx))
}

func (w *testEnv) wantUp(want ...wire.NodeID) {
	w.Helper()
	var got []wire.NodeID
	for _, n := range w.nodes.members {
		if n.State == "up" {
			got = append(got, n.ID)
		}
	}
	if !slices.Equal(got, want) {
		w.Fatalf("nodes %v are up, want %v", got, want)
	}
}

type fakeNodes struct {
	declared.Target // nil, because the jobs only create keyspaces

	members   []client.NodeStatus
	keyspaces []protocol.KeyspaceStatus
	// creating is held while a keyspace is added, which a plan does concurrently.
	creating sync.Mutex
	// inBackup has the keyspaces that the backup knows.
	inBackup []string
	// voters is the number that the one data group wants.
	voters int
	// leaderless takes group 0's leader away. slow keeps a node that is removed in the state
	// "leaving".
	leaderless, slow bool
	level            level.Level
	// versions says which levels the nodes know.
	versions []ops.UpgradeNode
}

func (f *fakeNodes) find(id wire.NodeID) *client.NodeStatus {
	if i := slices.IndexFunc(f.members, func(n client.NodeStatus) bool { return n.ID == id }); i >= 0 {
		return &f.members[i]
	}
	return nil
}

func (f *fakeNodes) Status(context.Context) (client.Status, error) {
	if len(f.members) == 0 {
		return client.Status{}, client.ErrUnavailable
	}
	groups := []client.GroupStatus{
		{ID: 0, Leader: 1, WantedVoters: make([]wire.NodeID, 5)},
		{ID: 1, WantedVoters: make([]wire.NodeID, f.voters)},
	}
	if f.leaderless {
		groups[0].Leader = wire.NoNode
	}
	return client.Status{Nodes: slices.Clone(f.members), Groups: groups, Keyspaces: f.keyspaces}, nil
}

func (f *fakeNodes) Survey(context.Context) (client.Status, error) {
	return client.Status{Keyspaces: []protocol.KeyspaceStatus{{Name: "team-a", Group: 1}}}, nil
}

func (f *fakeNodes) RemoveNode(_ context.Context, id wire.NodeID) error {
	f.find(id).State = "removed"
	if f.slow {
		f.find(id).State = "leaving"
	}
	return nil
}

func (f *fakeNodes) UndrainNode(_ context.Context, id wire.NodeID) error {
	f.find(id).State = "up"
	return nil
}

func (f *fakeNodes) CreateKeyspace(_ context.Context, name string) (wire.GroupID, error) {
	f.creating.Lock()
	defer f.creating.Unlock()
	f.keyspaces = append(f.keyspaces, protocol.KeyspaceStatus{Name: name})
	return wire.GroupID(len(f.keyspaces)), nil
}

func (f *fakeNodes) Revocations(context.Context) ([]catalog.Revocation, error) { return nil, nil }

func (f *fakeNodes) Command(_ context.Context, name string, request []byte) ([]byte, error) {
	switch name {
	case ops.Describe.Name:
		q, _ := ops.Describe.DecodeRequest(request)
		d := ops.Description{FreeGroups: 10}
		for _, k := range q.Keyspaces {
			at := slices.IndexFunc(f.keyspaces, func(has protocol.KeyspaceStatus) bool { return has.Name == k.Name })
			d.Keyspaces = append(d.Keyspaces, ops.DescribedKeyspace{Name: k.Name, Group: wire.GroupID(at + 1)})
		}
		return ops.Describe.EncodeReply(d)
	case ops.ShowPast.Name:
		q, _ := ops.ShowPast.DecodeRequest(request)
		var pasts ops.Pasts
		for _, name := range q.Keyspaces {
			if slices.Contains(f.inBackup, name) {
				pasts.Keyspaces = append(pasts.Keyspaces, ops.PastKeyspace{
					Name:    name,
					Restore: "flotilla keyspace restore " + name + " --life 1",
				})
			}
		}
		return ops.ShowPast.EncodeReply(pasts)
	case ops.FinalizeUpgrade.Name:
		f.level = level.Top
	}
	return ops.ShowUpgrade.EncodeReply(ops.Upgrade{Level: f.level, Top: level.Top, Nodes: f.versions})
}

func (f *fakeNodes) Close() error { return nil }
