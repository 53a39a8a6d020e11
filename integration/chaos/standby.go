package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/load"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

// movingName is the keyspace that moves between the sites for the whole run.
const movingName = "moving"

// standby is the other site, and what the switches have done. That site is a cluster of one node
// with a CA of its own. The faults of the schedule hit only the run's cluster, which is source and
// standby in turn.
type standby struct {
	// site and tenant are nil until the standby has started.
	site   *cluster.Cluster
	tenant *movingTenant
	began  time.Time
	// turns counts the calls, so that the nodes can take turns.
	turns atomic.Int64

	planned, forced, failed, replaced atomic.Int64
}

func (s *standby) summary() string {
	return fmt.Sprintf("%d planned, %d without the source, %d tries that failed; %d replaced copies",
		s.planned.Load(), s.forced.Load(), s.failed.Load(), s.replaced.Load())
}

func (s *standby) close() error {
	if s.site == nil {
		return nil
	}
	return s.site.Close()
}

// movingTenant is a keyspace that one site follows from the other. One goroutine uses it at a time.
type movingTenant struct {
	name            string
	source, standby *cluster.Cluster
	// credentials has for each site the directory with which the other one reads from it.
	credentials map[*cluster.Cluster]string
	clients     *load.Tenant
	// from and forward are the options that the link has. With forward, the clients are at the
	// standby.
	from    string
	forward bool
}

// allNodes returns the members of both sites.
func (r *run) allNodes() []*cluster.Node {
	if r.standby.site == nil {
		return r.cluster.Members()
	}
	return append(r.cluster.Members(), r.standby.site.Members()...)
}

// startStandby starts the other site and the moving tenant, if the run has faults for them and no
// member runs a released version.
func (r *run) startStandby(ctx context.Context) (err error) {
	if r.oldVersion() != "" ||
		!slices.ContainsFunc(r.Kinds, func(k schedule.Kind) bool { return k.Family() == "standby" }) {
		return nil
	}
	if r.cluster.InitialProgram != r.cluster.Program { // links need it
		if err := r.retryCommand(ctx, "cluster", "upgrade", "--finalize"); err != nil {
			return err
		}
	}

	dir := filepath.Join(r.cluster.Dir, "other-site")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}

	r.standby.site, err = cluster.New(ctx, cluster.Config{
		Dir:            dir,
		LogDir:         filepath.Join(r.cluster.LogDir, "other-site"),
		Site:           1,
		Nodes:          1,
		Replication:    1,
		Program:        r.cluster.Program,
		InitialProgram: r.cluster.Program,
		Env:            r.cluster.Env,
		Network:        r.network,
		Disk:           r.cluster.Disk,
		Seed:           r.Seed + 1,
		Exited:         r.exited,
	})
	if err != nil {
		return err
	}

	if err := cluster.Start(r.standby.site.Members()...); err != nil {
		return err
	}
	r.standby.began = time.Now()
	r.standby.tenant, err = r.newMovingTenant(ctx, movingName, r.cluster, r.standby.site, r.load.StartSteadyTenant)
	if err != nil {
		return err
	}
	return r.follow(ctx, r.standby.tenant, false)
}

// newMovingTenant creates a keyspace at source and starts its clients. Nothing follows it yet.
func (r *run) newMovingTenant(
	ctx context.Context,
	name string,
	source, standby *cluster.Cluster,
	start func(string, func() []load.Node) *load.Tenant,
) (_ *movingTenant, err error) {
	if err := r.retryCommandAt(ctx, source, "keyspace", "create", name); err != nil {
		return nil, err
	}
	t := &movingTenant{
		name:        name,
		source:      source,
		standby:     standby,
		credentials: map[*cluster.Cluster]string{},
	}
	for _, site := range []*cluster.Cluster{source, standby} {
		t.credentials[site], err = site.Credentials(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	t.clients = start(name, loadNodes(source))
	return t, nil
}

// follow makes the standby follow the present members of the source, and takes the clients to the
// side where they can write.
func (r *run) follow(ctx context.Context, t *movingTenant, forward bool) error {
	return r.eventually(ctx, judgeStandby, "a standby follows "+t.name, func(ctx context.Context) error {
		return errors.Join(r.restartDue(), t.tryFollow(ctx, forward))
	})
}

// tryFollow runs no command if the link has the wanted options.
func (t *movingTenant) tryFollow(ctx context.Context, forward bool) error {
	from := strings.Join(testbed.Map(t.source.Members(), func(n *cluster.Node) string { return n.Addr }), ",")
	if from == t.from && forward == t.forward {
		return nil
	}
	if !forward {
		t.clients.MoveTo(loadNodes(t.source))
	}

	err := t.standby.Command(
		ctx,
		t.standby.Members(),
		"keyspace",
		"follow",
		t.name,
		"--from",
		from,
		"--credentials",
		t.credentials[t.source],
		fmt.Sprint("--forward=", forward),
		"--yes",
	)
	if err != nil {
		return err
	}

	t.from, t.forward = from, forward
	if forward {
		t.clients.MoveTo(loadNodes(t.standby))
	}
	return nil
}

// callSite makes one try at a member of a site. The members take turns.
func (r *run) callSite(
	ctx context.Context,
	site *cluster.Cluster,
	name string,
	call func(context.Context, pb.KVClient) error,
) error {
	members := site.Members()
	return callNode(ctx, members[int(r.standby.turns.Add(1))%len(members)], name, 3*time.Second,
		func(ctx context.Context, conn *grpc.ClientConn) error {
			return call(ctx, pb.NewKVClient(conn))
		})
}

// tryWrite deletes a key that does not exist. That is a write like any other, but makes no revision
// that the clients' judges would miss.
func (r *run) tryWrite(ctx context.Context, site *cluster.Cluster, name string) error {
	return r.callSite(ctx, site, name, func(ctx context.Context, kv pb.KVClient) error {
		_, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("absent")})
		return err
	})
}

// errWritable is the result of tryRefusal at a site that has taken the write.
var errWritable = errors.New("it takes writes")

// tryRefusal returns nil if the site refuses a write as a fenced source or a standby does. A site
// that does not answer proves nothing.
func (r *run) tryRefusal(ctx context.Context, site *cluster.Cluster, name string) error {
	switch err := r.tryWrite(ctx, site, name); status.Code(err) {
	case codes.OK:
		return errWritable
	case codes.DataLoss, codes.FailedPrecondition:
		return nil
	default:
		return err
	}
}

// checkRefusal judges a side that must not take a single write. role names that side.
func (r *run) checkRefusal(ctx context.Context, site *cluster.Cluster, name, role string) error {
	return r.eventually(
		ctx,
		judgeOneWriter,
		fmt.Sprintf("%s of %s refuses writes", role, name),
		func(ctx context.Context) error {
			err := r.tryRefusal(ctx, site, name)
			if errors.Is(err, errWritable) {
				r.board.Reject(judgeOneWriter, "%s of %s has taken a write", role, name)
			}
			return errors.Join(err, r.restartDue())
		},
	)
}

// checkStandby judges the standby of the moving tenant while no fault is in force. It must catch up
// by itself, be equal to the source, and refuse writes unless it forwards them. Only a change of
// the source's members takes a command.
func (r *run) checkStandby(ctx context.Context) error {
	t := r.standby.tenant
	if t == nil {
		return nil
	}

	err := r.eventually(ctx, judgeStandby, "the standby of "+t.name+" is current", func(ctx context.Context) error {
		for _, n := range r.allNodes() { // a node may have found its damage only now
			if err := r.restartIfDown(n); err != nil {
				return err
			}
		}
		if err := t.tryFollow(ctx, t.forward); err != nil {
			return err
		}

		if _, err := r.compareKeys(ctx, t); err != nil {
			return err
		}
		err := t.standby.Command(ctx, t.standby.Members(), "keyspace", "compare", t.name)
		if testbed.ExitCode(err) == exitCorrupt {
			r.board.Reject(judgeStandby, "%v", err)
		}
		if err != nil {
			return err
		}
		return r.checkLinkStatus(ctx, t)
	})
	if err != nil || t.forward {
		return err
	}
	return r.checkRefusal(ctx, t.standby, t.name, "the standby")
}

// compareKeys returns the standby's revision, if that has reached the one that the source had at
// the call. It compares both sides there with etcd's API, so that the verdict does not depend on
// the command compare.
func (r *run) compareKeys(ctx context.Context, t *movingTenant) (revision int64, _ error) {
	all := func(site *cluster.Cluster, request *pb.RangeRequest) (response *pb.RangeResponse, err error) {
		request.Key, request.RangeEnd = []byte{0}, []byte{0}
		err = r.callSite(ctx, site, t.name, func(ctx context.Context, kv pb.KVClient) (err error) {
			response, err = kv.Range(ctx, request)
			return err
		})
		return response, err
	}
	source, err := all(t.source, &pb.RangeRequest{CountOnly: true})
	if err != nil {
		return 0, fmt.Errorf("the source: %w", err)
	}

	copied, err := all(t.standby, &pb.RangeRequest{Serializable: true})
	if err != nil {
		return 0, fmt.Errorf("the standby: %w", err)
	}

	revision = copied.Header.Revision
	if revision < source.Header.Revision {
		return 0, fmt.Errorf("the standby has revision %d of %d", revision, source.Header.Revision)
	}

	source, err = all(t.source, &pb.RangeRequest{Revision: revision})
	if err != nil {
		return 0, fmt.Errorf("the source, at the standby's revision %d: %w", revision, err)
	}
	if !slices.EqualFunc(source.Kvs, copied.Kvs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }) {
		r.board.Reject(judgeStandby, "at revision %d, the %d keys of the standby of %s are not the %d of its source",
			revision, len(copied.Kvs), t.name, len(source.Kvs))
		return 0, errRejected
	}
	return revision, nil
}

// checkLinkStatus returns nil if the standby's status shows a link without a problem.
func (r *run) checkLinkStatus(ctx context.Context, t *movingTenant) error {
	link, err := r.linkOf(ctx, t)
	if err == nil && (link.State != "following" || !link.Measured || len(link.Problems) > 0) {
		err = fmt.Errorf("status shows its link as %+v", *link)
	}
	return err
}

// linkOf returns the link as the status of the standby's site shows it.
func (r *run) linkOf(ctx context.Context, t *movingTenant) (*protocol.KeyspaceLink, error) {
	status, err := r.survey(ctx, t.standby.Members())
	if err != nil {
		return nil, err
	}
	for _, k := range status.Keyspaces {
		if k.Name == t.name && k.Link != nil {
			return k.Link, nil
		}
	}
	return nil, fmt.Errorf("no link of %s is shown: %s", t.name, describe(status))
}

// discardCopies deletes at both sites the keyspaces whose names begin with prefix, and counts those
// that a new copy has replaced.
func (r *run) discardCopies(ctx context.Context, t *movingTenant, prefix string) error {
	for _, site := range []*cluster.Cluster{t.standby, t.source} {
		err := r.eventually(
			ctx,
			judgeHealing,
			"the keyspaces "+prefix+"* are deleted",
			func(ctx context.Context) error {
				status, err := r.survey(ctx, site.Members())
				if err != nil {
					return errors.Join(err, r.restartDue())
				}

				for _, k := range status.Keyspaces {
					if !strings.HasPrefix(k.Name, prefix) {
						continue
					}
					err := site.Command(ctx, site.Members(), "keyspace", "delete", k.Name, "--yes")
					if err != nil {
						return errors.Join(err, r.restartDue())
					}
					if k.Name != t.name {
						r.standby.replaced.Add(1)
					}
				}
				return nil
			},
		)
		if err != nil {
			return err
		}
	}
	return nil
}
