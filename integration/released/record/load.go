package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"

	"flotilla/integration/internal/testbed"
	"flotilla/integration/released"
)

// leaseSeconds outlasts the recording, and the simulated time of a test.
const leaseSeconds = 24 * 60 * 60

// catalogDelay is longer than any release takes to upload a changed catalog.
const catalogDelay = 15 * time.Second

// load stores something of each kind that the release knows.
type load struct {
	*cluster
	// groups has the group of each keyspace that serves clients, and conns the connection to it.
	groups map[string]uint64
	conns  map[string]*grpc.ClientConn
	former []released.Former
	// clients lists the certificates to try. Their field Admitted is not set.
	clients []released.Client
	// resumed is the name of the keyspace that was set aside and resumed, if there is one.
	resumed string
}

func newLoad(c *cluster) *load {
	return &load{cluster: c, groups: map[string]uint64{}, conns: map[string]*grpc.ClientConn{}}
}

func recordCluster() (e released.Expected) {
	l := newLoad(startCluster("", nodes))
	l.fillKV()
	if *release >= withKeyspaces {
		l.fillKeyspaces()
	}
	if *release >= withTenants {
		l.command("backup", "configure", "--to", released.BackupPlace)
		l.fillTenants()
	}
	if *release >= withSetAside {
		l.setAside()
	}
	if *then != "" {
		l.roll(*then)
	}
	if *release >= withKeyspaces {
		l.changeKeyspaces()
	}
	if *revokeNode {
		l.revokeNode()
	}

	l.awaitBackup()
	l.command("snapshot", "save", released.SnapshotFile)
	e.Saved = l.state()
	l.checkLevel()

	// While a file is in the backup's place, nothing is uploaded, so the backup stays at e.Saved.
	const away = "../backup"
	if *release >= withTenants {
		must(os.Rename(released.BackupDir, away))
		must(os.WriteFile(released.BackupDir, nil, 0o600))
	}
	e.Final = l.writeLast()
	l.kill(1, 2)
	if *release >= withTenants {
		must(os.Remove(released.BackupDir))
		must(os.Rename(away, released.BackupDir))
	}
	e.Peers, e.NodeRevoked = l.peers, *revokeNode
	return e
}

// fillKV leaves both groups of kv with a snapshot, and with a log after it. It comes before the
// backup, which saves those groups when it begins, and then only once an hour.
func (l *load) fillKV() {
	for i := range 6 {
		l.command("kv", "put", fmt.Sprint("large-", i), strings.Repeat(fmt.Sprint(i), 48<<10))
	}
	for _, key := range []string{"a", "b", "c", "a"} {
		l.command("kv", "put", key, "value of "+key)
	}
	l.command("kv", "del", "b")
}

func (l *load) fillKeyspaces() {
	l.create("plain")
	l.grant("plain", 7)
	l.grant("plain", 8)
	l.put("plain", "leased", "1", 7)
	l.put("plain", "revoked with its lease", "1", 8)
	l.put("plain", "\x00\xff", "\x00binary\xff", 0)
	l.issue("client", "plain", "--keyspace", "plain")
	l.clients = append(l.clients, released.Client{Certificate: "plain", Keyspace: "plain"})

	l.create("large")
	for i := range 8 {
		l.put("large", fmt.Sprint("large-", i), strings.Repeat(fmt.Sprint(i), 12<<10), 0)
	}
	l.command("group", "snapshot", fmt.Sprint(l.groups["large"]))
}

func (l *load) fillTenants() {
	l.command("cluster", "set", "replace-after", "45m")
	l.command("keyspace", "open", "large")
	l.issue("client", "plain-revoked", "--keyspace", "plain")
	l.revoke("plain-revoked", "plain")

	l.create("tenant")
	l.command("keyspace", "set", "tenant", "audit-writes", "on")
	l.enableAuth("tenant")
	l.trust("tenant").issue("tenant-revoked")
	l.revoke("tenant-revoked", "tenant")

	// The name passes to another tenant, who must not get the first one's keys or trust.
	l.create("again")
	l.trust("again")
	l.put("again", "of the first tenant", "1", 0)
	l.awaitBackup()
	l.delete("again")
	if *release >= withReservations {
		l.command("keyspace", "reuse", "again")
	}
	l.create("again")

	l.create("replaced")
	l.trust("replaced")
	l.awaitBackup()
	l.put("replaced", "not in the successor", "1", 0)
	l.awaitBackup()
	l.loseName("replaced", true)
	l.command("keyspace", "restore", "replaced", "--revision", "2", "--yes")
	l.connect("replaced")
	l.put("replaced", "of the successor", "1", 0)
}

// setAside leaves a keyspace kept, and one resumed. A third one is for writeLast.
func (l *load) setAside() {
	for _, name := range []string{"kept", "resumed", "waiting"} {
		l.create(name)
	}
	l.awaitBackup()
	l.resumed = setAsideName("resumed", l.groups["resumed"])
	l.loseName("kept", true)
	l.forget("resumed")
	l.command("keyspace", "set-aside", "kept", "resumed")
	l.command("keyspace", "resume", l.resumed)
	l.connect(l.resumed)
	l.grant(l.resumed, 9)
	l.put(l.resumed, "leased", "1", 9)
	l.trust(l.resumed)
}

// changeKeyspaces makes the changes that the backup has as commands, and not in a base.
func (l *load) changeKeyspaces() {
	ctx := context.Background()
	kv := pb.NewKVClient(l.conns["plain"])
	get(pb.NewLeaseClient(l.conns["plain"]).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 8}))
	l.put("plain", "deleted", "1", 0)
	txn := get(kv.Txn(ctx, &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key: []byte("first"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 1},
		}},
		Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("first"), Value: []byte("2")}}},
			{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("deleted")}}},
		},
	}))
	get(kv.Compact(ctx, &pb.CompactionRequest{Revision: txn.Header.Revision - 1}))
	for name := range l.groups {
		l.put(name, "app/second", "in "+name, 0)
	}
	// Group 0 then has a snapshot, and a log after it.
	l.command("group", "snapshot", "0")

	l.create("gone")
	if *release < withTenants {
		l.delete("gone")
		return
	}
	l.trust("gone")
	l.awaitBackup()
	l.delete("gone", "--revoke")
}

// revokeNode makes node 3 run with a revoked certificate, which its peers accept below upgrade
// level 6. The command refuses a certificate that it knows as a node's, so it gets only the serial
// number, of one that is not in use yet.
func (l *load) revokeNode() {
	const name = "revoked"
	l.issueNode(name, 3)
	l.command("cert", "revoke", readCertificate(filepath.Join(released.CertDir(name), "node.crt")).SerialNumber.Text(16))

	inUse := released.CertDir(released.NodeDir(3))
	get(l.running[2].Stop(context.Background()))
	must(os.Rename(inUse, released.CertDir(released.Valid)))
	must(os.Rename(released.CertDir(name), inUse))
	l.start(3)
	l.awaitReady(3)
}

// writeLast makes changes that node 3 lacks, and returns the state after them. The last one is left
// only in the logs, if the caller kills the other nodes at once.
func (l *load) writeLast() released.State {
	l.kill(3)
	l.command("kv", "put", "last", "only at two nodes")
	if *release < withKeyspaces {
		return l.state()
	}
	for name := range l.groups {
		l.read(name) // It waits for a new leader.
	}
	if *release >= withTenants {
		l.command("keyspace", "set", "plain", "audit-writes", "on")
	}
	if *release >= withSetAside {
		l.put("waiting", "not in the backup", "1", 0)
		l.delete("waiting")
	}

	s := l.state()
	l.put("plain", "last", "only at two nodes", 7)
	plain := s.Keyspaces["plain"]
	plain.Content = l.read("plain")
	s.Keyspaces["plain"] = plain
	return s
}

func (l *load) create(name string) {
	l.command("keyspace", "create", name)
	l.connect(name)
	l.put(name, "first", "in "+name, 0)
}

// connect finds the group that has a name, and waits until it serves.
func (l *load) connect(name string) {
	for _, k := range rows[keyspaceRow](l.cluster, "keyspace", "list") {
		if k.Name == name {
			l.groups[name] = k.Group
		}
	}
	l.conns[name] = get(l.port().Connect(released.Admin, name))
	l.read(name)
}

func (l *load) forget(name string) {
	must(l.conns[name].Close())
	delete(l.conns, name)
	delete(l.groups, name)
}

// loseName notes the state of a keyspace that is about to be deleted or set aside.
func (l *load) loseName(name string, setAside bool) {
	f := released.Former{Keyspace: l.keyspace(name), Name: name, Group: l.groups[name]}
	if setAside {
		f.SetAsideAs = setAsideName(name, f.Group)
	}
	l.former = append(l.former, f)
	l.forget(name)
}

func setAsideName(name string, group uint64) string { return fmt.Sprint(name, "-replaced-", group) }

func (l *load) delete(name string, flags ...string) {
	l.loseName(name, false)
	l.command(append([]string{"keyspace", "delete", name, "--yes"}, flags...)...)
}

func (l *load) put(keyspace, key, value string, lease int64) {
	put := &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: lease}
	// A repeated put is harmless: the state is read afterwards.
	until(func(ctx context.Context) error {
		_, err := pb.NewKVClient(l.conns[keyspace]).Put(ctx, put)
		return err
	})
}

func (l *load) grant(keyspace string, lease int64) {
	grant := &pb.LeaseGrantRequest{ID: lease, TTL: leaseSeconds}
	get(pb.NewLeaseClient(l.conns[keyspace]).LeaseGrant(context.Background(), grant))
}

func (l *load) enableAuth(keyspace string) {
	ctx, auth := context.Background(), pb.NewAuthClient(l.conns[keyspace])
	// The nodes' own hash would cost the tests 60 ms for each login.
	hash := get(bcrypt.GenerateFromPassword([]byte(released.Password), bcrypt.MinCost))
	get(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "app"}))
	get(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{
		Name: "app",
		Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("app/"), RangeEnd: []byte("app0")},
	}))
	for _, name := range []string{"root", "app"} {
		get(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "replaced"}))
		get(auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{
			Name: name, HashedPassword: base64.StdEncoding.EncodeToString(hash),
		}))
		get(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	get(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
}

// trust makes a keyspace trust a new CA, which issues a certificate with the keyspace's name.
func (l *load) trust(keyspace string) *authority {
	ca := newAuthority("CA of " + keyspace)
	ca.issue(keyspace)
	l.command("keyspace", "trust", keyspace, filepath.Join(released.CertDir(keyspace), "ca.crt"))
	l.clients = append(l.clients, released.Client{Certificate: keyspace, Keyspace: keyspace})
	return ca
}

func (l *load) revoke(certificate, keyspace string) {
	l.command("cert", "revoke", filepath.Join(released.CertDir(certificate), "client.crt"))
	l.clients = append(l.clients, released.Client{Certificate: certificate, Keyspace: keyspace})
}

// awaitBackup waits until the backup has every keyspace's last revision, and the catalog.
func (l *load) awaitBackup() {
	if *release < withTenants {
		return
	}
	var wanted []span
	for name, group := range l.groups {
		wanted = append(wanted, span{group, l.read(name).Revision})
	}
	l.awaitSpans(wanted)
}

// span is a line of `backup list`.
type span struct {
	Group uint64
	To    int64 `json:"to_revision"`
}

// awaitSpans waits until the backup has the wanted revisions, and the catalog.
func (l *load) awaitSpans(wanted []span) {
	testbed.Sleep(context.Background(), catalogDelay)
	until(func(context.Context) error {
		spans := rows[span](l.cluster, "backup", "list")
		for _, want := range wanted {
			if !slices.Contains(spans, want) {
				return fmt.Errorf("the backup lacks %+v: it has %+v", want, spans)
			}
		}
		return nil
	})
}

// checkLevel makes sure that nothing has raised the level, if the program can tell.
func (l *load) checkLevel() {
	if *release < withLevels && *then == "" {
		return
	}
	if level := rows[struct{ Level int }](l.cluster, "cluster", "upgrade")[0].Level; level != *release {
		log.Panicf("the cluster is at level %d", level)
	}
}
