//go:build integration

package crossings

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/state"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/internal/testutil/poll"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

const (
	// A long tick makes simulated seconds cheap.
	crossingHeartbeat = 500 * time.Millisecond
	crossingElection  = 3 * crossingHeartbeat
	// crossingPatience bounds each operation, and each wait for something that the model expects.
	crossingPatience = 2 * time.Minute
	// writePrefix begins the keys that the model counts.
	writePrefix = "w/"
)

var tenantNames = []string{"default", "prod", "staging"}

// tenant is what the model knows of one name.
type tenant struct {
	name string
	// While the name is free, group is 0, content is empty, and former is the group that had
	// it last.
	group, former flotilla.GroupID
	timesFreed    int
	*content
	terms
	// revision is the highest that a client has seen under this name, since it last got a keyspace
	// that is no successor.
	revision int64
	// forgotten says that the name is free, and that host names no longer stand for it.
	forgotten bool
	// saved are the terms that a restore from the backup must give back to the free name. It is nil
	// if the model does not know them.
	saved *terms
	// occupant is the tenant that has the name. previous is the last one of a free name, if the
	// backup must get its last policy. Each is nil if the model does not know it.
	occupant, previous *occupant
	// bond is that to the other site's keyspace with this name.
	bond bond
	// origin is that of the keyspace's link, if it has one.
	origin linkOrigin
}

// terms are a keyspace's rules of access in the catalog.
type terms struct {
	open, suspended bool
	trusts          [2]bool
}

// admitsMoreThan reports whether t admits a client that other does not, apart from a suspension.
func (t terms) admitsMoreThan(other terms) bool {
	return t.open && !other.open || t.trusts[0] && !other.trusts[0] || t.trusts[1] && !other.trusts[1]
}

func (k *tenant) exists() bool { return k.group != 0 }

// content is what the model knows of the state of one group.
type content struct {
	// writes has the revision of each key that was written, or 0 if the write was not acknowledged
	// and has not been seen.
	writes         map[string]int64
	hasUsers, auth bool
	quota          int64
	// follows says that the keyspace is a standby, and forwards that it sends writes to its source.
	// switched says that it has taken over, and that its link lasts.
	follows, forwards, switched bool
	// changed is the revision at which one of the fields above, other than writes, last changed.
	changed int64
	// labelled is the revision at which the keyspace got its name under NameKey, and the lease of
	// the writes. It is 0 until then.
	labelled int64
	// heldFrom and held are the first and the last revision that were restored from the backup's
	// timeline heldIn, since it last had a gap.
	heldFrom, held int64
	heldIn         string
	// heldFence says that the keyspace was fenced at the revision held.
	heldFence bool
	// heldAt is the time of the last command that the backup had then.
	heldAt time.Time
	fence  fenceState
}

// copied returns the content of a copy.
func (c *content) copied() *content {
	return &content{writes: maps.Clone(c.writes), hasUsers: c.hasUsers, auth: c.auth, quota: c.quota}
}

// storedState is a keyspace's state as a replica or the backup has it.
type storedState struct {
	head state.Head
	// keys has the revision of each key that the model counts.
	keys map[string]int64
	// users has all users and roles, encoded.
	users string
	// leaseTTL is that of writeLease, or 0.
	leaseTTL int64
	link     linkwire.Link
}

func readStored(write func(io.Writer) error) (s storedState, err error) {
	var b bytes.Buffer
	if err := write(&b); err != nil {
		return s, err
	}

	r, err := state.NewReader(&b)
	if err != nil {
		return s, err
	}

	s.head, s.keys = r.Head(), map[string]int64{}
	s.link, err = linkwire.Read([]byte(s.head.Link))
	if err != nil {
		return s, err
	}

	lease := func(l state.Lease) error {
		if l.ID == writeLease {
			s.leaseTTL = l.TTL
		}
		return nil
	}
	user := func(u state.User) error {
		s.users += string(u.Append(nil))
		return nil
	}
	role := func(r state.Role) error {
		s.users += string(r.Append(nil))
		return nil
	}
	err = r.Visit(state.Visitor{Lease: lease, User: user, Role: role, Record: func(record state.Record) error {
		var kv mvccpb.KeyValue
		err := proto.Unmarshal(record.KV, &kv)
		if strings.HasPrefix(string(kv.Key), writePrefix) && bytes.Equal(kv.Key, kv.Value) {
			s.keys[string(kv.Key)] = kv.ModRevision
		}
		return err
	}})
	return s, err
}

// content returns s as the model's content of a group.
func (s storedState) content() *content {
	c := &content{
		writes:   s.keys,
		hasUsers: s.users != "",
		auth:     s.head.Auth.Enabled,
		quota:    s.head.Quota,
		follows:  s.link.Follows(),
		forwards: s.link.Follows() && s.link.Forward,
		switched: s.link.State == linkwire.Switched,
	}
	if s.head.Fenced() {
		c.fence = fenced
	}
	return c
}

type nodeState int

const (
	// up nodes run on the operator's side of any partition, and cutOff ones on the other side.
	up nodeState = iota + 1
	cutOff
	// A node that is down can start again. A listed one was added and has never run.
	down
	listed
	// removed nodes are no members any more.
	removed
)

// crossingRun is what the sites of one seed share.
type crossingRun struct {
	t      *testing.T
	seed   uint64
	random *rand.Rand
	// rightsOnly selects two nodes without a backup, each keyspace at only one of them, and checks
	// of all clients on all ways.
	rightsOnly bool
	// noKeyspaces selects the nodes of a program that embeds flotilla, which have no backup either.
	noKeyspaces bool
	// drawsOnly, unless it is nil, names the steps that are drawn. extraSteps are drawn besides
	// those of TestCrossings.
	drawsOnly  []string
	extraSteps []crossingStep
	history    []string
	// program is the highest upgrade level that a node knows if it starts now.
	program level.Level
	// probes has that of each node which has started, among others that no node has got.
	probes []*probe.Node
	orders orderLog
	// tally counts the advice of all seeds.
	tally adviceTally
	// machines has the embedder's machines at all sites, and seenOfEmbedder counts for all seeds.
	machines       *machineBook
	seenOfEmbedder embedderTally
	// writes counts the keys that were made up.
	writes int
	// clockError is how far the wall clocks of all nodes are ahead, in nanoseconds.
	clockError atomic.Int64

	sites []*crossing
	wan   wan
	// credentials is the directory under which the links have theirs.
	credentials string

	disturbances
	ownership
	ledger
	// scratch is a directory for the ledger's readers, and for volumes that are not mounted.
	scratch string
}

// crossing is the cluster of one site, and its model.
type crossing struct {
	*crossingRun
	// other is the second site, or nil.
	name  string
	other *crossing

	cluster *etcdtest.Cluster
	// lastView is the catalog as it was when the site was lost.
	lastView *catalog.View
	// declared makes the site the standby of the other. A declaration that has ended stays here
	// until the end of that step's check.
	declared catalog.Standby
	nodes    map[flotilla.NodeID]nodeState
	ways     map[flotilla.NodeID]*waysToNode
	heal     func()
	// dirs has the data directory of each node that has run.
	dirs map[flotilla.NodeID]string
	// native is a client of the whole cluster, for the keys of kv.
	native *client.Client
	// shutOut are the nodes that the last recovery has named, and witness is its first survivor.
	shutOut []flotilla.NodeID
	witness flotilla.NodeID

	// findings are those of the last check, and followed is the one whose advice this step follows.
	findings []protocol.Finding
	followed *advised

	tenants []*tenant
	// contents has every keyspace that there has been. A recovery can bring back one that was
	// deleted or replaced.
	contents map[flotilla.GroupID]*content
	// kv has the keys of kv, each with the index that its group had applied after it.
	kv map[string]int64
	embedding

	cas     [2]*etcdtest.Authority
	homes   [2]string
	clients []*modelClient

	// bucket is the directory of the backup, with its keys. backup is what the catalog said when it
	// last had a quorum.
	bucket, identity, recipient string
	bucketAway                  bool
	backup                      catalog.Backup
	timeline                    string
	bucketModel
	occupancy

	// catalogs has one entry for each step that ended with a quorum in group 0. asked has what may
	// differ in the next one.
	catalogs []seenCatalog
	asked    map[propertyOf]bool
	// wasRestored says that the site has been through a restore of the whole cluster.
	wasRestored bool
}

// programContext gives the nodes that start the program of the model.
type programContext struct {
	testing.TB
	w *crossing
}

func (p programContext) Context() context.Context {
	node := &probe.Node{
		TopLevel:           p.w.program,
		BeforeRecoveryCall: p.w.orders.intercept,
		WallClock:          func() time.Time { return time.Now().Add(time.Duration(p.w.clockError.Load())) },
	}
	p.w.probes = append(p.w.probes, node)
	if len(p.w.wiped) > 0 {
		return probe.With(p.w.within(joinPatience), node)
	}
	return probe.With(p.TB.Context(), node)
}

// newRun returns a run that has no site yet.
func newRun(t *testing.T, seed uint64) *crossingRun {
	// a bubble begins in 2000, and the clock gives revisions from 2025 on
	time.Sleep(27 * 365 * 24 * time.Hour)
	machines := newMachineBook()
	t.Cleanup(func() { // after the nodes have ended
		if err := machines.check(func(replicaAt) bool { return true }); err != nil {
			t.Error(err)
		}
	})
	return &crossingRun{
		machines:       machines,
		seenOfEmbedder: embedderTally{},
		t:              t,
		seed:           seed,
		random:         rand.New(rand.NewPCG(seed, 0)),
		credentials:    t.TempDir(),
		tally:          newAdviceTally(),
		ownership:      newOwnership(),
		ledger:         newLedger(),
		atSeals:        sealTally{},
		scratch:        t.TempDir(),
	}
}

// newCrossing starts a cluster of three or five nodes with a backup. In a quarter of the seeds the
// upgrade is not finalized. A second site has three nodes, and begins as a standby.
func newCrossing(t *testing.T, seed uint64, sites int, rightsOnly bool) *crossing {
	w := newRun(t, seed).newSite("")
	w.rightsOnly = rightsOnly
	nodes := oneOf(w, 3, 3, 3, 5)
	w.program = oneOf(w, level.Top, level.Top, level.Top, level.MinServing)
	if rightsOnly {
		nodes, w.program = 2, []level.Level{level.Top, level.MinServing}[seed%2]
	} else if sites == 2 {
		nodes = 3
	}

	begins := fmt.Sprintf("%d nodes of level %d", nodes, w.program)
	w.history = []string{begins}
	w.adopt(etcdtest.Simulate(programContext{t, w}, w.options(nodes, nil)))
	w.wan.connect = w.cluster.DialTCP
	w.reachLevel()
	if sites == 2 {
		w.addSite()
		w.other.reachLevel()
	}
	if !rightsOnly && w.program != level.Top {
		w.program = level.Top
		for _, site := range w.sites {
			site.coldStart(nil)
		}
	}

	for _, name := range tenantNames {
		k := &tenant{name: name}
		w.tenants = append(w.tenants, k)
		w.born(k, w.cluster.Create(name), &content{})
	}

	for ca := range w.cas { // the faults of interest need a shared CA, so both begin that way
		w.cas[ca] = etcdtest.NewAuthority(t, "etcd-ca")
		for _, i := range w.random.Perm(len(tenantNames))[:2] {
			w.trust(w.tenants[i], ca, false)
			w.addClient(&modelClient{
				credential: ofTrustedCA,
				ca:         ca,
				keyspace:   tenantNames[i],
				host:       tenantNames[i] + ".etcd.test",
			})
		}
		w.addClient(&modelClient{credential: ofTrustedCA, ca: ca, keyspace: w.homes[ca], namesNone: true})
	}

	for _, site := range filtered(w.sites, func(*crossing) bool { return !rightsOnly }) {
		site.makeKeys(oneOf(w, false, false, true))
		site.configureBackup(nil)
	}
	if east := w.other; east != nil {
		east.cas = w.cas
		begins += ", " + east.beginStandby()
	}
	clear(w.toVisit) // no name has had another tenant yet
	w.check()
	w.history[0] = begins
	return w
}

// newSite returns the model of a site that has no cluster yet.
func (r *crossingRun) newSite(name string) *crossing {
	w := &crossing{
		crossingRun: r,
		name:        name,
		bucket:      filepath.Join(r.t.TempDir(), "bucket"),
		ways:        map[flotilla.NodeID]*waysToNode{},
		contents:    map[flotilla.GroupID]*content{},
		kv:          map[string]int64{},
		embedding:   newEmbedding(),
		dirs:        map[flotilla.NodeID]string{},
		asked:       map[propertyOf]bool{},
		occupancy:   newOccupancy(),
	}
	r.sites = append(r.sites, w)
	w.addBucket(w.bucket)
	return w
}

// options are those of the site's next cluster, which gets the addresses of its last. edit may
// change a node's configuration.
func (w *crossing) options(nodes int, edit func(*flotilla.Config)) etcdtest.Options {
	o := etcdtest.Options{
		Nodes:       nodes,
		TLS:         true,
		Server:      func(c *etcd.Config) { c.Passwords = true },
		DialSource:  w.wan.dial,
		Replaces:    w.cluster,
		NoKeyspaces: w.noKeyspaces,
	}
	o.Host = func(c *flotilla.Config) {
		c.Heartbeat, c.ElectionTimeout = crossingHeartbeat, crossingElection
		w.machines.addKinds(c)
		if w.rightsOnly {
			c.Replication = 1
		}
		if *crossingLog {
			c.Logger = slog.New(slog.NewTextHandler(w.t.Output(), nil)).With("node", fmt.Sprint(w.name, c.NodeID))
		}
		if edit != nil {
			edit(c)
		}
		if w.noKeyspaces {
			w.configureProgram(c)
		}
		w.addDirectory(c.Dir)
	}
	return o
}

// adopt makes c the cluster of the model.
func (w *crossing) adopt(c *etcdtest.Cluster) {
	w.cluster, w.nodes = c, map[flotilla.NodeID]nodeState{}
	for _, id := range c.Running() {
		w.started(id)
	}
	w.t.Cleanup(func() { // before the nodes end
		for _, id := range slices.Collect(maps.Keys(w.ways)) {
			w.closeWays(id)
		}
	})
}

func (w *crossing) makeKeys(encrypted bool) {
	if encrypted {
		key := mustValue(agetest.NewIdentity())
		w.identity, w.recipient = w.bucket+".key", key.Recipient().String()
		w.must(os.WriteFile(w.identity, []byte(key.String()), 0o600))
	}
}

// waysToNode are the test's connections to one running node, and the ports without TLS that it has
// opened there.
type waysToNode struct {
	operator *client.Client
	owners   map[string]*grpc.ClientConn
	plain    map[clientCredential]*etcd.Server
}

func (w *crossing) started(id flotilla.NodeID) {
	if !w.noKeyspaces {
		etcdcaller.AddHostNames(w.t, w.cluster, id, "balancer.test", "default.test", "prod.test", "staging.test")
		w.cluster.Node(id).Server.SkipDecoyHashes()
	}
	w.dirs[id] = w.cluster.Node(id).Dir
	w.nodes[id], w.ways[id] = up, &waysToNode{
		owners: map[string]*grpc.ClientConn{},
		plain:  map[clientCredential]*etcd.Server{},
	}
}

func (w *crossing) closeWays(id flotilla.NodeID) {
	ways := w.ways[id]
	delete(w.ways, id)
	if ways.operator != nil {
		_ = ways.operator.Close()
	}
	for _, conn := range ways.owners {
		_ = conn.Close()
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for _, s := range ways.plain {
		_ = s.Close(ended)
	}
}

// cheapTLS leaves out what takes most of the time of a handshake.
func cheapTLS(conf *tls.Config) *tls.Config {
	conf.InsecureSkipVerify = true
	conf.CurvePreferences = []tls.CurveID{tls.CurveP256}
	return conf
}

// operatorAt returns an administrator's client that asks only that node. A partition keeps it from
// the other side, as it does the node.
func (w *crossing) operatorAt(id flotilla.NodeID) *client.Client {
	if w.ways[id].operator == nil {
		w.ways[id].operator = mustValue(client.Direct(w.configAt(seat{node: id, confined: true})))
	}
	return w.ways[id].operator
}

// dropOperators closes the clients of operatorAt, which know the partition that there was when they
// were made.
func (w *crossing) dropOperators() {
	for _, ways := range w.ways {
		if ways.operator != nil {
			_ = ways.operator.Close()
			ways.operator = nil
		}
	}
}

func (w *crossing) operator() *client.Client { return w.operatorAt(w.anyNode()) }

// importer returns a client for the operations that a drained node sends on. Beside a partition it
// could then end at a node that is cut off, so it asks one that is not drained.
func (w *crossing) importer() *client.Client {
	if len(w.draining()) > 0 && !w.partitioned() {
		return w.nativeClient()
	}
	return w.operatorAt(oneOf(w, w.takingReplicas()...))
}

// owner returns a connection to a keyspace with all rights.
func (w *crossing) owner(id flotilla.NodeID, k *tenant) *grpc.ClientConn {
	if w.ways[id].owners[k.name] == nil {
		w.ways[id].owners[k.name] = w.cluster.Dial(
			id, k.name, etcdtest.WithTLS(cheapTLS(w.cluster.ClientTLS(pki.AllRights()))),
		)
	}
	return w.ways[id].owners[k.name]
}

// ctx bounds one operation.
func (w *crossing) ctx() context.Context { return w.within(crossingPatience) }

func (w *crossing) within(timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
	w.t.Cleanup(cancel)
	return ctx
}

// eventually repeats try until it succeeds, and ends the seed if it does not.
func (w *crossing) eventually(pause time.Duration, try func() error) {
	w.t.Helper()
	var err error
	// The caller knows how soon another try can succeed.
	poll.Every(pause).For(crossingPatience).Wait(context.Background(), func() bool {
		err = try()
		return err == nil
	})
	w.must(err)
}

// in returns the nodes in any of these states, sorted.
func (w *crossing) in(states ...nodeState) []flotilla.NodeID {
	return filtered(slices.Sorted(maps.Keys(w.nodes)), func(id flotilla.NodeID) bool {
		return slices.Contains(states, w.nodes[id])
	})
}

func (w *crossing) anyNode() flotilla.NodeID { return oneOf(w, w.in(up)...) }

func (w *crossing) tenant(name string) *tenant {
	return w.tenants[slices.IndexFunc(w.tenants, func(k *tenant) bool { return k.name == name })]
}

// view returns the newest catalog among the nodes that are up, or the last one of a site that
// is lost.
func (w *crossing) view() (newest *catalog.View) {
	if !w.runs() {
		return w.lastView
	}
	for _, id := range w.in(up) {
		if v := w.cluster.Node(id).Host.View(); newest == nil || v.Applied > newest.Applied {
			newest = v
		}
	}
	return newest
}

// furthest returns the replica of a group that has applied most among the nodes that are up. Its
// node is nil if there is none.
func (w *crossing) furthest(group flotilla.GroupID) (at *etcdtest.Node, best flotilla.GroupStatus) {
	for _, id := range w.in(up) {
		r, found := w.cluster.Node(id).Host.Replica(group)
		if found && (at == nil || r.Applied > best.Applied) {
			at, best = w.cluster.Node(id), r
		}
	}
	return at, best
}

// machine returns the furthest replica of a keyspace, or nil.
func (w *crossing) machine(group flotilla.GroupID) *mvcc.Machine {
	if at, _ := w.furthest(group); at != nil {
		return at.Keyspaces.Store().Lookup(group)
	}
	return nil
}

func (w *crossing) stored(group flotilla.GroupID) storedState {
	s, err := readStored(w.machine(group).WriteState)
	w.must(err)
	return s
}

// hasQuorum reports whether the nodes that are up have most of a group's voters.
func (w *crossing) hasQuorum(group flotilla.GroupID) bool {
	_, r := w.furthest(group)
	// a replica that is behind may count on one that has left since
	has := func(id flotilla.NodeID) (found bool) {
		if w.nodes[id] == up {
			_, found = w.cluster.Node(id).Host.Replica(group)
		}
		return found
	}
	most := func(voters []flotilla.NodeID) bool {
		return 2*len(filtered(voters, has)) > len(voters)
	}
	return most(r.Members.Voters) && (len(r.Members.Outgoing) == 0 || most(r.Members.Outgoing))
}

// administrable reports whether group 0 has a quorum.
func (w *crossing) administrable() bool { return w.hasQuorum(0) }

// lacksQuorum reports whether any group has none.
func (w *crossing) lacksQuorum() bool {
	for g := range w.view().Live() {
		if !w.hasQuorum(g.ID) {
			return true
		}
	}
	return !w.administrable()
}

// works reports whether a keyspace and group 0 have a quorum.
func (w *crossing) works(k *tenant) bool {
	return k.exists() && w.administrable() && w.hasQuorum(k.group)
}

// serves reports whether a keyspace that works takes writes.
func (w *crossing) serves(k *tenant) bool {
	return w.works(k) && !k.suspended && !k.follows && k.fence == unfenced
}
