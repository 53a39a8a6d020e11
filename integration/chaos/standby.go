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

// secondSite is a second cluster, with which the run tests standbys and switches. It has one node
// and a CA of its own. The first site is the run's main cluster.
//
// One keyspace, the moving tenant, exists at both sites. One site, the source, takes its writes.
// The other, the standby, copies those writes through a link. In a switch the standby takes over
// and the roles are swapped, so either site can have either role. The run injects faults only into
// the main cluster, but thanks to the switches they hit it both as source and as standby.
//
// Many retried calls in this file also call r.restartDue, because they may need a node that a fault
// has stopped and that may run again.
type secondSite struct {
	// cluster and tenant are nil until startStandby has set them.
	cluster *cluster.Cluster
	tenant  *movingTenant
	began   time.Time
	// turns counts the calls of callSite, which uses the members of a site in turn.
	turns atomic.Int64

	// planned counts the switches in which the source took part, and forced those without it.
	// failed counts the tries to switch that have failed. replaced counts the old copies of the
	// keyspace that discardCopies has deleted.
	planned, forced, failed, replaced atomic.Int64
}

func (s *secondSite) summary() string {
	return fmt.Sprintf("%d planned, %d without the source, %d tries that failed; %d replaced copies",
		s.planned.Load(), s.forced.Load(), s.failed.Load(), s.replaced.Load())
}

func (s *secondSite) close() error {
	if s.cluster == nil {
		return nil
	}
	return s.cluster.Close()
}

// movingTenant is a keyspace that is written at one site, the source, and followed by the other,
// the standby. Each switch swaps the two roles. One goroutine uses a movingTenant at a time.
type movingTenant struct {
	name            string
	source, standby *cluster.Cluster
	// credentials has, for each site, the directory of credentials with which the other site reads
	// from it.
	credentials map[*cluster.Cluster]string
	clients     *load.Tenant
	// from and forward are the current options of the link, through which the standby follows the
	// source. from lists the source's addresses. With forward, the clients connect to the standby,
	// which forwards their writes.
	from    string
	forward bool
}

// allNodes returns the members of both sites.
func (r *run) allNodes() []*cluster.Node {
	if r.second.cluster == nil {
		return r.cluster.Members()
	}
	return append(r.cluster.Members(), r.second.cluster.Members()...)
}

// startStandby starts the other site and the moving tenant. It does nothing if the run has no
// faults of the family "standby", or if a member still runs an old release.
func (r *run) startStandby(ctx context.Context) (err error) {
	needed := slices.ContainsFunc(r.Kinds, func(k schedule.Kind) bool { return k.Family() == "standby" })
	if r.oldVersion() != "" || !needed {
		return nil
	}

	dir := filepath.Join(r.cluster.Dir, "other-site")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}

	r.second.cluster, err = cluster.New(ctx, cluster.Config{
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

	if err := cluster.Start(r.second.cluster.Members()...); err != nil {
		return err
	}
	r.second.began = time.Now()
	r.second.tenant, err = r.newMovingTenant(ctx, movingName, r.cluster, r.second.cluster, r.load.StartSteadyTenant)
	if err != nil {
		return err
	}
	// The link begins without forwarding of writes.
	return r.follow(ctx, r.second.tenant, false)
}

// newMovingTenant creates a keyspace at source, and calls start to start its clients. Nothing
// follows the keyspace yet.
func (r *run) newMovingTenant(
	ctx context.Context,
	name string,
	source, standby *cluster.Cluster,
	start func(string, func() []load.Node) *load.Tenant,
) (_ *movingTenant, err error) {
	if err := r.retryCommandAt(ctx, source, "keyspace", "create", name); err != nil {
		return nil, err
	}
	moving := &movingTenant{
		name:        name,
		source:      source,
		standby:     standby,
		credentials: map[*cluster.Cluster]string{},
	}
	for _, site := range []*cluster.Cluster{source, standby} {
		moving.credentials[site], err = site.Credentials(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	moving.clients = start(name, loadNodes(source))
	return moving, nil
}

// follow makes the standby follow the present members of the source. It also moves the clients: to
// the standby if forward is set, so that it forwards their writes, and otherwise to the source.
func (r *run) follow(ctx context.Context, moving *movingTenant, forward bool) error {
	return r.eventually(ctx, judgeStandby, "a standby follows "+moving.name, func(ctx context.Context) error {
		return errors.Join(r.restartDue(), moving.tryFollow(ctx, forward))
	})
}

// tryFollow is one try of follow. It runs no command if the link already has the wanted options.
func (moving *movingTenant) tryFollow(ctx context.Context, forward bool) error {
	from := strings.Join(testbed.Map(moving.source.Members(), func(n *cluster.Node) string { return n.Addr }), ",")
	if from == moving.from && forward == moving.forward {
		return nil
	}
	// Without forwarding the standby refuses writes, so the clients must leave it before the
	// command below. With forwarding they may go to it only after that command.
	if !forward {
		moving.clients.MoveTo(loadNodes(moving.source))
	}

	err := moving.standby.Command(ctx, moving.standby.Members(),
		"keyspace", "follow", moving.name,
		"--from", from,
		"--credentials", moving.credentials[moving.source],
		fmt.Sprint("--forward=", forward),
		"--yes",
	)
	if err != nil {
		return err
	}

	moving.from, moving.forward = from, forward
	if forward {
		moving.clients.MoveTo(loadNodes(moving.standby))
	}
	return nil
}

// callSite runs call once, with a client of the keyspace name at one member of site. Successive
// calls use the members in turn.
func (r *run) callSite(
	ctx context.Context,
	site *cluster.Cluster,
	name string,
	call func(context.Context, pb.KVClient) error,
) error {
	members := site.Members()
	return callNode(ctx, members[int(r.second.turns.Add(1))%len(members)], name, 3*time.Second,
		func(ctx context.Context, conn *grpc.ClientConn) error {
			return call(ctx, pb.NewKVClient(conn))
		})
}

// tryWrite tests whether a site takes writes, by deleting a key that does not exist. That is a
// write like any other, but it creates no revision. The judges of the clients' history would not
// know where an extra revision came from.
func (r *run) tryWrite(ctx context.Context, site *cluster.Cluster, name string) error {
	return r.callSite(ctx, site, name, func(ctx context.Context, kv pb.KVClient) error {
		_, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("absent")})
		return err
	})
}

// errWritable is the result of tryRefusal at a site that has taken the write.
var errWritable = errors.New("it takes writes")

// tryRefusal returns nil if the site refuses a write as a standby does, or as a source does that a
// switch has closed for writes. A site that does not answer proves nothing, so any other error is
// returned.
func (r *run) tryRefusal(ctx context.Context, site *cluster.Cluster, name string) error {
	switch err := r.tryWrite(ctx, site, name); status.Code(err) {
	case codes.OK:
		return errWritable
	case codes.DataLoss, codes.FailedPrecondition:
		// These are the codes of such a refusal.
		return nil
	default:
		return err
	}
}

// checkRefusal checks that site refuses a write to the keyspace name. A single accepted write fails
// the judge. role describes the site in messages.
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

// checkStandby judges the standby of the moving tenant while no fault is in force. The standby must
// catch up automatically, be equal to the source, and refuse writes unless it forwards them.
// checkStandby does not help the link along: it runs "keyspace follow" again only if the source's
// members have changed.
func (r *run) checkStandby(ctx context.Context) error {
	moving := r.second.tenant
	if moving == nil {
		return nil
	}

	what := "the standby of " + moving.name + " is current"
	err := r.eventually(ctx, judgeStandby, what, func(ctx context.Context) error {
		// A node may have stopped only now, on finding damage from an earlier fault.
		for _, n := range r.allNodes() {
			if err := r.restartIfDown(n); err != nil {
				return err
			}
		}
		if err := moving.tryFollow(ctx, moving.forward); err != nil {
			return err
		}

		if _, err := r.compareKeys(ctx, moving); err != nil {
			return err
		}
		err := moving.standby.Command(ctx, moving.standby.Members(), "keyspace", "compare", moving.name)
		if testbed.ExitCode(err) == exitCorrupt {
			r.board.Reject(judgeStandby, "%v", err)
		}
		if err != nil {
			return err
		}
		return r.checkLinkStatus(ctx, moving)
	})
	if err != nil || moving.forward {
		return err
	}
	return r.checkRefusal(ctx, moving.standby, moving.name, "the standby")
}

// compareKeys returns the standby's revision, or an error if the standby is behind the revision
// that the source had when compareKeys was called. It also compares the keys of both sites at the
// standby's revision. It uses etcd's API for that, so that the verdict does not depend on `flotilla
// keyspace compare`.
func (r *run) compareKeys(ctx context.Context, moving *movingTenant) (revision int64, _ error) {
	readAll := func(site *cluster.Cluster, request *pb.RangeRequest) (response *pb.RangeResponse, err error) {
		// In etcd's API this range means all keys.
		request.Key, request.RangeEnd = []byte{0}, []byte{0}
		err = r.callSite(ctx, site, moving.name, func(ctx context.Context, kv pb.KVClient) (err error) {
			response, err = kv.Range(ctx, request)
			return err
		})
		return response, err
	}
	source, err := readAll(moving.source, &pb.RangeRequest{CountOnly: true})
	if err != nil {
		return 0, fmt.Errorf("the source: %w", err)
	}

	copied, err := readAll(moving.standby, &pb.RangeRequest{Serializable: true})
	if err != nil {
		return 0, fmt.Errorf("the standby: %w", err)
	}

	revision = copied.Header.Revision
	if revision < source.Header.Revision {
		return 0, fmt.Errorf("the standby has revision %d of %d", revision, source.Header.Revision)
	}

	source, err = readAll(moving.source, &pb.RangeRequest{Revision: revision})
	if err != nil {
		return 0, fmt.Errorf("the source, at the standby's revision %d: %w", revision, err)
	}
	if !slices.EqualFunc(source.Kvs, copied.Kvs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }) {
		r.board.Reject(judgeStandby, "at revision %d, the %d keys of the standby of %s are not the %d of its source",
			revision, len(copied.Kvs), moving.name, len(source.Kvs))
		return 0, errRejected
	}
	return revision, nil
}

// checkLinkStatus returns nil if the standby's status shows a link that is following, has been
// reported on by a node (Measured), and has no problems.
func (r *run) checkLinkStatus(ctx context.Context, moving *movingTenant) error {
	link, err := r.linkOf(ctx, moving)
	if err == nil && (link.State != "following" || !link.Measured || len(link.Problems) > 0) {
		err = fmt.Errorf("status shows its link as %+v", *link)
	}
	return err
}

// linkOf returns the link as the status of the standby's site shows it.
func (r *run) linkOf(ctx context.Context, moving *movingTenant) (*protocol.KeyspaceLink, error) {
	status, err := r.survey(ctx, moving.standby.Members())
	if err != nil {
		return nil, err
	}
	for _, k := range status.Keyspaces {
		if k.Name == moving.name && k.Link != nil {
			return k.Link, nil
		}
	}
	return nil, fmt.Errorf("no link of %s is shown: %s", moving.name, describeStatus(status))
}

// discardCopies deletes at both sites the keyspaces whose names begin with prefix. When a standby
// has to copy its source anew, the old copy stays under a longer name. Those old copies are counted
// for the report.
func (r *run) discardCopies(ctx context.Context, moving *movingTenant, prefix string) error {
	for _, site := range []*cluster.Cluster{moving.standby, moving.source} {
		what := "the keyspaces " + prefix + "* are deleted"
		err := r.eventually(ctx, judgeHealing, what, func(ctx context.Context) error {
			deleted, err := r.deleteByPrefix(ctx, site, prefix)
			copies := slices.DeleteFunc(deleted, func(name string) bool { return name == moving.name })
			r.second.replaced.Add(int64(len(copies)))
			if err != nil {
				return errors.Join(err, r.restartDue())
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteByPrefix tries once to delete the keyspaces of a site whose names begin with prefix. It
// returns those that it has deleted, also with an error.
func (r *run) deleteByPrefix(ctx context.Context, site *cluster.Cluster, prefix string) (deleted []string, _ error) {
	status, err := r.survey(ctx, site.Members())
	if err != nil {
		return nil, err
	}
	for _, k := range status.Keyspaces {
		if !strings.HasPrefix(k.Name, prefix) {
			continue
		}
		if err := site.Command(ctx, site.Members(), "keyspace", "delete", k.Name, "--yes"); err != nil {
			return deleted, err
		}
		deleted = append(deleted, k.Name)
	}
	return deleted, nil
}
