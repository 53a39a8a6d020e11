package main

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
)

// This file has the faults that create, import and delete keyspaces, which it calls tenants. A
// fault is any action that the chaos test takes against the running cluster, so these run
// concurrently with crashes, pauses and the like. From the answer to each command, the test records
// whether the keyspace must exist. Once the cluster has healed, checkTenants compares those records
// with the cluster.

// Every tenant has the same tenantKeys keys, whether it was created and filled or imported.
// originName is the tenant whose export all imports read.
const (
	originName = "origin"
	tenantKeys = 50
	// maxTenants is how many tenants deleteTenant leaves at most. Without that limit the nodes
	// would keep growing in a long run, which would look like a leak.
	maxTenants = 4
)

// tenantPair returns the ith key that every tenant has, and its value.
func tenantPair(i int) (key, value []byte) {
	key = fmt.Appendf(nil, "key-%03d", i)
	return key, bytes.Repeat(key, 100)
}

// presence says whether a keyspace must exist, judging by the answers to the commands so far.
type presence int

const (
	present presence = iota
	absent
	uncertain // The keyspace may exist with all its keys, or not at all.
)

// tenant is a keyspace that this program has created, imported or deleted.
type tenant struct {
	name     string
	presence presence
	changed  bool // presence was set since the last check
}

// tenants records the keyspaces that are created and deleted during the faults. namesIssued counts
// the names that newName has given out.
type tenants struct {
	mu          sync.Mutex
	list        []*tenant
	namesIssued int
}

func (t *tenants) newName() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.namesIssued++
	return fmt.Sprint("tenant-", t.namesIssued)
}

func (t *tenants) setPresence(name string, is presence) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.list = slices.DeleteFunc(t.list, func(old *tenant) bool { return old.name == name })
	t.list = append(t.list, &tenant{name: name, presence: is, changed: true})
}

// present returns the names of the tenants that exist, oldest first, without the origin.
func (t *tenants) present() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, listed := range t.list {
		if listed.presence == present && listed.name != originName {
			names = append(names, listed.name)
		}
	}
	return names
}

func (r *run) exportPath() string { return filepath.Join(r.dir, workDir, "origin.db") }

// prepareTenants creates the keyspace originName, and exports it to the file that imports read.
func (r *run) prepareTenants(ctx context.Context) error {
	if err := r.makeTenant(ctx, originName); err != nil {
		return err
	}
	return r.retryCommand(ctx, "keyspace", "export", originName, r.exportPath(), "--force")
}

// createTenant is the fault that makes a tenant under a new name.
func (r *run) createTenant(ctx context.Context, fault *activeFault) error {
	fault.detail = r.tenants.newName()
	return r.makeTenant(ctx, fault.detail)
}

// makeTenant creates the named keyspace and fills it.
func (r *run) makeTenant(ctx context.Context, name string) error {
	if err := r.retryCommand(ctx, "keyspace", "create", name); err != nil {
		return err
	}
	return r.fill(ctx, name)
}

// fill writes the tenantKeys keys to the named keyspace, and records that the keyspace must exist.
func (r *run) fill(ctx context.Context, name string) error {
	var fill pb.TxnRequest
	for i := range tenantKeys {
		key, value := tenantPair(i)
		fill.Success = append(fill.Success, &pb.RequestOp{
			Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}},
		})
	}
	err := r.callKeyspace(ctx, name, func(ctx context.Context, kv pb.KVClient) error {
		_, err := kv.Txn(ctx, &fill)
		return err
	})
	if err == nil {
		r.tenants.setPresence(name, present)
	}
	return err
}

// callKeyspace tries call at one node after the other, until it succeeds. The run fails if that
// takes longer than the cluster may take to heal. Before each try it restarts the stopped nodes
// whose fault is over, because the call may need them.
func (r *run) callKeyspace(ctx context.Context, name string, call func(context.Context, pb.KVClient) error) error {
	// r.surveys is a counter that keeps rising, so that not every call begins at the same node.
	turn := int(r.surveys.Load())
	return r.eventually(ctx, judgeHealing, "keyspace "+name+" answers", func(ctx context.Context) error {
		if err := r.restartDue(); err != nil {
			return err
		}
		turn++
		return r.callAt(ctx, turn, name, func(ctx context.Context, conn *grpc.ClientConn) error {
			return call(ctx, pb.NewKVClient(conn))
		})
	})
}

// callAt runs call once, at the member with the index turn, modulo the number of members.
func (r *run) callAt(
	ctx context.Context,
	turn int,
	name string,
	call func(context.Context, *grpc.ClientConn) error,
) error {
	members := r.cluster.Members()
	// The timeout is short, because the node may be paused.
	return callNode(ctx, members[turn%len(members)], name, 3*time.Second, call)
}

// callNode connects to the named keyspace at node n, and runs call with a time limit.
func callNode(
	ctx context.Context,
	n *cluster.Node,
	name string,
	limit time.Duration,
	call func(context.Context, *grpc.ClientConn) error,
) error {
	conn, err := n.Dial(name)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return call(ctx, conn)
}

// deleteTenant deletes the oldest tenant, and further ones until at most maxTenants remain. If
// there is no tenant, it creates one first.
func (r *run) deleteTenant(ctx context.Context, fault *activeFault) error {
	if len(r.tenants.present()) == 0 {
		if err := r.createTenant(ctx, fault); err != nil {
			return err
		}
	}
	names := r.tenants.present()
	names = names[:max(1, len(names)-maxTenants)]
	fault.detail = fmt.Sprint(names)
	for _, name := range names {
		if err := r.retryCommand(ctx, "keyspace", "delete", name, "--yes"); err != nil {
			return err
		}
		r.tenants.setPresence(name, absent)
	}
	return nil
}

// importTenant imports a tenant through fault.others, the nodes that the fault does not strike.
func (r *run) importTenant(ctx context.Context, fault *activeFault) error {
	fault.detail = r.importAt(ctx, fault.others)
	return nil
}

// importAt runs the command "keyspace import" once, against these nodes. From the exit code it
// records whether the keyspace must exist. It returns a description for the report. exitUnknown is
// the exit code for an unknown outcome.
func (r *run) importAt(ctx context.Context, nodes []*cluster.Node) string {
	ctx, cancel := context.WithTimeout(ctx, r.healTimeout)
	defer cancel()
	name := r.tenants.newName()
	err := r.cluster.Command(ctx, nodes, "keyspace", "import", name, r.exportPath())
	switch testbed.ExitCode(err) {
	case 0:
		r.tenants.setPresence(name, present)
		return name
	case exitUnknown, -1:
		// -1 means that the command gave no exit code, for example because it was killed at the
		// timeout.
		r.tenants.setPresence(name, uncertain)
	default:
		r.tenants.setPresence(name, absent)
	}
	return fmt.Sprintf("%s: %v", name, err)
}

func onlyChanged(t *tenant) bool { return t.changed }
func everyTenant(*tenant) bool   { return true }

// checkTenants checks the tenants for which chosen returns true, in a healed cluster. The cluster's
// status must list each tenant that is recorded as present, and none that is absent. A listed
// tenant must have all its keys. No fault runs meanwhile, so r.tenants.list needs no lock.
func (r *run) checkTenants(ctx context.Context, chosen func(*tenant) bool) error {
	for _, t := range r.tenants.list {
		if !chosen(t) {
			continue
		}
		t.changed = false
		listed := false
		// A node's catalog may be a moment behind, so the check is retried.
		err := r.eventually(
			ctx,
			judgeTenants,
			"the list of keyspaces fits the answers to the commands",
			func(ctx context.Context) error {
				status, err := r.survey(ctx, r.cluster.Members())
				if err != nil {
					return err
				}
				listed = slices.ContainsFunc(status.Keyspaces, func(k protocol.KeyspaceStatus) bool {
					return k.Name == t.name
				})
				if (listed && t.presence == absent) || (!listed && t.presence == present) {
					return fmt.Errorf("%s is listed: %v", t.name, listed)
				}
				return nil
			},
		)
		if err == nil && listed {
			t.presence, err = present, r.checkKeys(ctx, t.name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkKeys fails the run unless the named keyspace has exactly the keys and values of a tenant.
func (r *run) checkKeys(ctx context.Context, name string) error {
	var response *pb.RangeResponse
	err := r.callKeyspace(ctx, name, func(ctx context.Context, kv pb.KVClient) (err error) {
		// In etcd's API, this range means all keys.
		response, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		return err
	})
	if err != nil {
		return err
	}

	intact := len(response.Kvs) == tenantKeys
	for i, got := range response.Kvs {
		key, value := tenantPair(i)
		intact = intact && bytes.Equal(got.Key, key) && bytes.Equal(got.Value, value)
	}
	if !intact {
		r.board.Reject(judgeTenants, "the %d keys of %s are not the %d that it was given",
			len(response.Kvs), name, tenantKeys)
		return errRejected
	}
	return nil
}
