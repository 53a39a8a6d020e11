package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"flotilla/client/protocol"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/raft/wire"
)

// httpTimeout is the timeout of an HTTP request to a node. It leaves room for Survey, in which the
// node may wait two seconds for a silent peer.
const httpTimeout = 5 * time.Second

// connectTimeout bounds the handshake and the first login of etcd's client.
const connectTimeout = 20 * time.Second

// bearer is an HTTP transport that adds to each request the token that the nodes require.
type bearer struct {
	token string
	*http.Transport
}

// RoundTrip implements http.RoundTripper.
func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+b.token)
	return b.Transport.RoundTrip(r)
}

// Ready returns nil if the node's /readyz reports it ready for requests.
func (n *Node) Ready(ctx context.Context) error {
	_, err := n.Get(ctx, "/readyz?verbose")
	return err
}

// RollingRestartSafe returns nil if the node reports that a rolling restart may go on to the next
// node. It asks /readyz with the parameter "whole". Etcd does not know that parameter, and answers
// as it does for Ready.
func (n *Node) RollingRestartSafe(ctx context.Context) error {
	_, err := n.Get(ctx, "/readyz?verbose&whole")
	return err
}

// Catalog is the name under which Node.Groups returns group 0. No keyspace can have it.
const Catalog = "group 0"

// Groups returns group 0 and the groups of all keyspaces by name, as the node sees them.
func (n *Node) Groups(ctx context.Context) (map[string]protocol.GroupStatus, error) {
	status, err := n.Survey(ctx)
	if err != nil {
		return nil, err
	}
	groups := map[string]protocol.GroupStatus{}
	for _, g := range status.Groups {
		if g.ID == wire.MetadataGroup {
			groups[Catalog] = g
		} else if g.Keyspace != "" {
			groups[g.Keyspace] = g
		}
	}
	return groups, nil
}

// Survey returns the status of the whole cluster, which the node gathers from all nodes that it
// reaches.
func (n *Node) Survey(ctx context.Context) (*protocol.Status, error) {
	return n.status(ctx, "/v1/status")
}

func (n *Node) status(ctx context.Context, path string) (*protocol.Status, error) {
	body, err := n.Get(ctx, path)
	if err != nil {
		return nil, err
	}
	status := new(protocol.Status)
	return status, json.Unmarshal(body, status)
}

// LocalGroups returns the groups as the node itself sees them, without asking other nodes.
func (n *Node) LocalGroups(ctx context.Context) ([]protocol.GroupStatus, error) {
	if n.cluster.IsEtcd() {
		return n.etcdGroups(ctx)
	}
	status, err := n.status(ctx, "/v1/status?local")
	if err != nil {
		return nil, err
	}
	return status.Groups, nil
}

// etcdGroups is LocalGroups for a node of etcd. It returns the only group, with the id 0, if the
// node leads it.
func (n *Node) etcdGroups(ctx context.Context) ([]protocol.GroupStatus, error) {
	body, err := n.Request(ctx, http.MethodPost, "/v3/maintenance/status", "{}")
	if err != nil {
		return nil, err
	}

	var status struct {
		Header struct {
			Member string `json:"member_id"`
		}
		Leader   string
		RaftTerm uint64 `json:",string"`
	}
	if err := json.Unmarshal(body, &status); err != nil {
		return nil, err
	}
	if status.Leader != "" && status.Leader == status.Header.Member {
		return []protocol.GroupStatus{{Leader: wire.NodeID(n.ID), Term: wire.Term(status.RaftTerm)}}, nil
	}
	return nil, nil
}

// Asleep returns nil if all of the node's voting replicas sleep, as those of idle groups do. Two
// groups are exempt. Group 0 never sleeps. The keyspace named linked follows a source in another
// cluster, which keeps it awake.
func (n *Node) Asleep(ctx context.Context, linked string) error {
	status, err := n.status(ctx, "/v1/status?local")
	if err != nil {
		return err
	}
	replicas := 0
	for _, g := range status.Groups {
		if g.ID != wire.MetadataGroup && g.Keyspace != linked && slices.Contains(g.Voters, wire.NodeID(n.ID)) {
			replicas++
		}
	}
	asleep, err := n.Metric(ctx, "flotilla_sleeping_groups")
	if err == nil && int(asleep) < replicas {
		err = fmt.Errorf("only %v of the %d replicas of node %d sleep", asleep, replicas, n.ID)
	}
	return err
}

// number finds the first line of text that begins with prefix, and parses the next word as
// a number.
func number(text, prefix string) (float64, error) {
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, prefix); ok {
			word, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
			return strconv.ParseFloat(word, 64)
		}
	}
	return 0, fmt.Errorf("no line begins with %q", prefix)
}

// Usage is the resources that one process holds at one moment. Files is the number of its open file
// descriptors.
type Usage struct {
	Pid               int
	Goroutines, Files float64
	// MemoryMiB is the resident memory without mapped files, whose pages the kernel can take back.
	MemoryMiB float64
}

// Usage measures the process of a node that has been started.
func (n *Node) Usage(ctx context.Context) (u Usage, err error) {
	u.Pid = n.Pid()
	profile, err := n.Get(ctx, "/debug/pprof/goroutine?debug=1")
	if err != nil {
		return u, err
	}
	files, filesErr := os.ReadDir(fmt.Sprintf("/proc/%d/fd", u.Pid))
	status, statusErr := os.ReadFile(fmt.Sprintf("/proc/%d/status", u.Pid))
	kib, memoryErr := number(string(status), "RssAnon:")
	u.Files, u.MemoryMiB = float64(len(files)), kib/1024
	u.Goroutines, err = number(string(profile), "goroutine profile: total ")
	return u, errors.Join(err, filesErr, statusErr, memoryErr)
}

// Dial returns a gRPC connection to a keyspace at the node's etcd port. The keyspace is selected by
// the host name that rig.ServerName returns.
func (n *Node) Dial(keyspace string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+n.Addr, grpc.WithNoProxy(), grpc.WithAuthority(rig.ServerName(keyspace)),
		grpc.WithTransportCredentials(credentials.NewTLS(n.cluster.EtcdTLS)))
}

// Connect returns etcd's own client for a keyspace at the given nodes. It logs in, unless user
// is empty.
func (c *Cluster) Connect(at []*Node, keyspace, user, password string) (*clientv3.Client, error) {
	secure := c.EtcdTLS.Clone()
	secure.ServerName = rig.ServerName(keyspace)
	redial := grpc.ConnectParams{
		Backoff: backoff.Config{
			BaseDelay:  200 * time.Millisecond,
			Multiplier: 1.5,
			Jitter:     0.2,
			MaxDelay:   time.Second,
		},
		MinConnectTimeout: connectTimeout,
	}
	return clientv3.New(clientv3.Config{
		Endpoints:   testbed.Map(at, func(n *Node) string { return n.Addr }),
		TLS:         secure,
		Username:    user,
		Password:    password,
		DialTimeout: connectTimeout,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithNoProxy(),
			grpc.WithAuthority(secure.ServerName),
			grpc.WithConnectParams(redial),
		},
	})
}

// Export exports a keyspace to a file through the nodes at, and checks that the file contains
// value. If it does not, the error wraps ErrStaleExport.
func (c *Cluster) Export(ctx context.Context, at []*Node, keyspace, value string) error {
	path := c.bed.Path("export-" + keyspace)
	defer os.Remove(path)
	if err := c.Command(ctx, at, "keyspace", "export", keyspace, path, "--force"); err != nil {
		return err
	}
	content, err := os.ReadFile(path)
	// Etcd's file format stores values verbatim.
	if err == nil && !bytes.Contains(content, []byte(value)) {
		err = fmt.Errorf("%w: that of %s lacks the value %s", ErrStaleExport, keyspace, value)
	}
	return err
}

// ErrStaleExport says that an export has succeeded, but lacks a write that was acknowledged before.
var ErrStaleExport = errors.New("an export is stale")

// Run runs the program under test with the given arguments, and returns its standard output. If the
// program fails, testbed.ExitCode gets the exit code from the error.
func (c *Cluster) Run(ctx context.Context, args ...string) (string, error) {
	out, err := c.bed.Run(ctx, args...)
	if err != nil && out != "" {
		err = fmt.Errorf("%w; its output: %s", err, strings.TrimSpace(out))
	}
	return out, err
}

// Command runs a client command of the program, with the given nodes as its endpoints.
func (c *Cluster) Command(ctx context.Context, at []*Node, args ...string) error {
	_, err := c.Output(ctx, at, args...)
	return err
}

// Output is like Command, but also returns what the command printed.
func (c *Cluster) Output(ctx context.Context, at []*Node, args ...string) (string, error) {
	return c.Run(ctx, c.bed.ClientArgs(
		testbed.Map(at, func(n *Node) string { return n.Peer }), 10*time.Second, args...,
	)...)
}

// Credentials issues a client certificate for one keyspace, and returns the directory that
// holds it.
func (c *Cluster) Credentials(ctx context.Context, keyspace string) (string, error) {
	return c.bed.Certificate(ctx, "link-"+keyspace, "--keyspace", keyspace)
}
