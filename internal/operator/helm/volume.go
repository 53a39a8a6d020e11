package helm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/sys/interim"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file gathers the evidence that a pod's volume is lost, so that a job of the Helm chart may
// replace the pod's node.
//
// A pod's silence proves nothing, because its node may be slow or cut off. But a StatefulSet never
// runs two copies of a pod at the same time. So if the pod itself says that it has no data, its old
// node runs nowhere. The pod checks its volume with HoldsData. If it finds no data, it announces
// that with AnnounceEmpty. The job collects these announcements with askEmpty.
//
// Pods are numbered by ordinals from 0. The roster is the list that says which node id each pod
// has. A pod whose node was removed gets a new and higher id, and each id has a directory of its
// own on the volume. A claim is the PersistentVolumeClaim for that volume.

const (
	// emptyHeader is the HTTP header by which a pod says that it has no data, and waits to be
	// admitted to the cluster.
	emptyHeader = "Flotilla-Empty"
	// probeTimeout is the time limit for one request to a pod. It is needed because a starting node
	// accepts connections but does not answer until it has read its log.
	probeTimeout = 3 * time.Second
	// A node's directory on the volume is named nodeDirPrefix followed by the node's id.
	nodeDirPrefix = "node-"
)

var (
	podKind   = Kind{APIVersion: "v1", Name: "Pod"}
	claimKind = Kind{APIVersion: "v1", Name: "PersistentVolumeClaim"}
)

func (r *Release) claim(ordinal int) string { return "data-" + r.pod(ordinal) }

// HoldsData reports whether the volume may have data of the node with the given id. A directory of
// a higher id counts too, because id may come from an outdated roster. Lower ids do not count,
// because those nodes were removed. Anything that cannot be read counts as data. The caller must
// make sure that no node is running on the volume.
func HoldsData(volume string, id wire.NodeID) bool {
	entries, err := os.ReadDir(volume)
	if err != nil {
		return true
	}
	for _, e := range entries {
		number, isNode := strings.CutPrefix(e.Name(), nodeDirPrefix)
		n, err := strconv.ParseUint(number, 10, 64)
		if !isNode || err != nil || wire.NodeID(n) < id || !hasCatalog(volume, wire.NodeID(n)) {
			continue
		}
		// A catalog file alone is no data, because a node that waits to join has one already. It
		// counts once the node has founded or joined a cluster (Born).
		if view, err := catalog.Inspect(catalogPath(volume, e.Name()), time.Second); err != nil || view.Born {
			return true
		}
	}
	return false
}

func nodeDir(id wire.NodeID) string { return fmt.Sprint(nodeDirPrefix, id) }

func catalogPath(volume, dir string) string { return filepath.Join(volume, dir, "catalog.db") }

func hasCatalog(volume string, id wire.NodeID) bool {
	_, err := os.Lstat(catalogPath(volume, nodeDir(id)))
	return !errors.Is(err, fs.ErrNotExist)
}

// AnnounceEmpty answers every request on l by saying that the node has no data. l is the listener
// of the node's HTTPS port. AnnounceEmpty returns a wrapper of l, which the caller gives to the
// node. The announcements end when the node first calls Accept or Close on the wrapper.
func AnnounceEmpty(l *net.TCPListener, identity *pki.Source, errorLog *log.Logger) net.Listener {
	server := &http.Server{
		ReadHeaderTimeout: probeTimeout, ErrorLog: errorLog,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(emptyHeader, "true")
			http.Error(w, "[-] alive: this node has no data, and waits to be taken in", http.StatusServiceUnavailable)
		}),
	}
	return &returnedListener{l, interim.Serve(l, identity.HTTPConfig(), server)}
}

// returnedListener is the node's listener. Before each use it calls takeBack, which stops the
// server of AnnounceEmpty.
type returnedListener struct {
	net.Listener
	takeBack func()
}

// Accept implements net.Listener.
func (l *returnedListener) Accept() (net.Conn, error) {
	l.takeBack()
	return l.Listener.Accept()
}

// Close implements net.Listener.
func (l *returnedListener) Close() error {
	l.takeBack()
	return l.Listener.Close()
}

// askEmpty asks each pod whether it has no data. The result has, by ordinal, the node id of each
// pod that says so, and NoNode for the other pods.
func (r *Release) askEmpty(ctx context.Context, pods int) ([]wire.NodeID, error) {
	return r.askPods(ctx, pods, func(h http.Header) bool { return h.Get(emptyHeader) != "" })
}

// anyPodAnswers reports whether a node answers in any pod with an ordinal below pods.
func (r *Release) anyPodAnswers(ctx context.Context, pods int) bool {
	running, _ := r.askPods(ctx, pods, func(http.Header) bool { return true })
	return slices.ContainsFunc(running, isNode)
}

func isNode(id wire.NodeID) bool { return id != wire.NoNode }

// askPods sends a request to the HTTPS port of each pod with an ordinal below pods. The result is
// indexed by ordinal. It has the id of the pod's node if the pod has answered and accept returns
// true for the answer's headers, and NoNode otherwise.
func (r *Release) askPods(ctx context.Context, pods int, accept func(http.Header) bool) ([]wire.NodeID, error) {
	credentials, err := r.adminCredentials(ctx)
	if err != nil {
		return nil, err
	}

	transport := &http.Transport{
		TLSClientConfig:   pki.NewSource(credentials).DialNode("http/1.1", wire.NoNode),
		DialContext:       r.dialHTTP,
		DisableKeepAlives: true,
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	nodes := make([]wire.NodeID, pods)
	var asking sync.WaitGroup
	for ordinal := range pods {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+r.host(ordinal)+":7480/livez", nil)
		if err != nil {
			continue // the host name is invalid, so no pod has it
		}
		asking.Go(func() {
			response, err := transport.RoundTrip(request)
			if err != nil {
				return
			}
			defer response.Body.Close()
			// A stale DNS record may lead to another pod. So take the node's id from its
			// certificate, and check that the id belongs to this ordinal.
			name, err := pki.PeerName(*response.TLS)
			if err == nil && accept(response.Header) && ordinalOf(name.Node) == ordinal {
				nodes[ordinal] = name.Node
			}
		})
	}
	asking.Wait()
	return nodes, nil
}

// isMissing reports whether the API server says that there is no such object.
func (r *Release) isMissing(ctx context.Context, kind Kind, name string) bool {
	return errors.Is(r.API.Get(ctx, kind, name, &struct{}{}), ErrNotFound)
}

// neverStarted reports whether a pod and its claim do not exist, as in a new Kubernetes cluster.
func (r *Release) neverStarted(ctx context.Context, ordinal int) bool {
	return r.isMissing(ctx, podKind, r.pod(ordinal)) && r.isMissing(ctx, claimKind, r.claim(ordinal))
}

// provideClaim makes the first pod's claim if it is missing, as the StatefulSet would. The job that
// restores a cluster mounts that volume before any pod exists.
func (r *Release) provideClaim(ctx context.Context) error {
	// RestoreClaim is the spec of the claim to make. It is nil unless a restore is to follow.
	if r.RestoreClaim == nil {
		return nil
	}
	if err := r.API.Get(ctx, claimKind, r.claim(0), &struct{}{}); !errors.Is(err, ErrNotFound) {
		return err
	}
	labels := r.labels()
	labels["app.kubernetes.io/component"] = "node"
	return r.API.Apply(ctx, claimKind, r.claim(0), labels, map[string]any{"spec": r.RestoreClaim})
}
