//go:build integration

package crossings

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/backup"
)

const (
	// writeLease is the lease of all writes. So a keyspace that has lost its leases takes no write.
	writeLease = 7
	// putTimeout is long for a put that succeeds.
	putTimeout = time.Second
	// applyDelay is a few round trips between nodes, after which all replicas have applied what
	// one has.
	applyDelay = 10 * time.Millisecond
	// shipRound is a little more than the time between two packs of a node.
	shipRound = 5100 * time.Millisecond
)

// check holds each site that runs against its model. It also writes to every keyspace that
// takes writes.
func (w *crossing) check() {
	sites := filtered(w.sites, (*crossing).runs)
	atEach := func(check func(*crossing)) {
		for _, site := range sites {
			check(site)
		}
	}
	atEach((*crossing).awaitCatalog)
	if w.noKeyspaces {
		w.checkKV()
		if w.administrable() {
			w.checkProperties()
		}
		w.checkEmbedder()
		return
	}
	if w.other != nil {
		if slices.ContainsFunc(sites, func(w *crossing) bool {
			return !w.declared.IsZero() || !w.view().Standby().IsZero()
		}) {
			time.Sleep(mirrorRound) // a declaration acts on the step
		}
		atEach(func(w *crossing) { w.eventually(time.Second, w.checkFences) })
		atEach((*crossing).awaitMirror)
	}

	atEach((*crossing).checkNodes)
	atEach(func(w *crossing) { w.eventually(time.Second, w.checkStandbys) })
	atEach((*crossing).checkWhoReads)
	clear(w.toVisit)
	w.must(w.wronglyPassed)
	atEach((*crossing).checkAdministration)
	atEach((*crossing).checkEmbedder)
	if !w.rightsOnly {
		time.Sleep(shipRound) // the nodes ship the writes of this check
		atEach((*crossing).checkCurrent)
		atEach(func(w *crossing) { w.eventually(shipRound, w.checkBackup) })
	}
	atEach(func(w *crossing) { w.declared = w.view().Standby() })
}

// checkNodes checks the service of one node on each side of a partition.
func (w *crossing) checkNodes() {
	if away := w.in(cutOff); len(away) > 0 {
		id := oneOf(w, away...)
		w.eventually(time.Second, func() error { return w.checkService(id) })
	}
	id := w.anyNode()
	w.eventually(time.Second, func() error { return w.checkService(id) })
}

// checkAdministration has the checks that need group 0.
func (w *crossing) checkAdministration() {
	w.checkKV()
	if w.administrable() {
		w.checkProperties()
		w.checkClients()
		w.checkOneRead()
	}
}

// awaitCatalog waits until the nodes that are up know of every change, if group 0 has a quorum.
func (w *crossing) awaitCatalog() {
	for _, id := range w.in(up) {
		w.eventually(100*time.Millisecond, func() error {
			if !w.administrable() {
				return nil
			}
			return errOf(inside.Admin(w.cluster.Node(id).Host).Revocations(w.within(crossingElection)))
		})
	}
	time.Sleep(applyDelay) // the nodes act on the new catalog
}

// checkService asks a node for the status, and then writes to each keyspace there. The error says
// where the two disagree, or that a keyspace with a quorum takes no write. Either may pass, as
// during an election. What can never be right ends the seed at once.
func (w *crossing) checkService(id flotilla.NodeID) (mayPass error) {
	st, err := w.operatorAt(id).Survey(w.ctx())
	if err != nil {
		return fmt.Errorf("node %d gives no status: %w", id, err)
	}

	mayPass = w.noteLinks()
	view, isUp := w.cluster.Node(id).Host.View(), w.nodes[id] == up
	if isUp {
		w.noteFindings(st.Findings)
	}
	for _, k := range w.tenants {
		if group, _ := view.Keyspace(k.name); group != k.group && isUp && w.administrable() && !k.follows {
			w.failf("node %d knows %s as group %d, want %d", id, k.name, group, k.group)
		} else if group != k.group || !k.exists() || k.forwards {
			continue
		}

		says, state := takesWrites(&st, k.name)
		due := isUp && w.takesClients(k.group) && !view.IsSuspended(k.group) && !k.follows && k.fence == unfenced
		err := w.put(id, k)
		if k.follows || k.fence == fenced {
			w.checkRefuses(id, k, err)
		}

		switch {
		case says != (err == nil):
			mayPass = errors.Join(mayPass, fmt.Errorf("node %d calls %s %s, and a put there returns %v",
				id, k.name, state, err))
		case err == nil:
			mayPass = errors.Join(mayPass, w.checkKeys(id, k))
		case due:
			mayPass = errors.Join(mayPass, fmt.Errorf("%s has a quorum, and is %s at node %d: %w",
				k.name, state, id, err))
		}
	}

	if mayPass != nil {
		return fmt.Errorf("%w\nfindings: %+v", mayPass, st.Findings)
	}
	return nil
}

// takesWrites reports whether a status says that a keyspace takes writes, and in which words.
func takesWrites(st *client.Status, name string) (bool, string) {
	i := slices.IndexFunc(st.Keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Name == name })
	switch {
	case i < 0:
		return false, "nothing"
	case st.Keyspaces[i].Link != nil && st.Keyspaces[i].Link.State != "switched":
		return false, st.Keyspaces[i].Link.State
	}
	state := st.Keyspaces[i].State
	if state != protocol.GroupShort && state != protocol.GroupLagging {
		return state == protocol.GroupOK, state
	}
	// These two say only that some replica is missing or behind, and leave a suspension or a fence
	// to its finding.
	return !slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool {
		refuses := f.Code == findings.KeyspaceSuspended.Code || f.Code == findings.KeyspaceFenced.Code
		return refuses && names(f, name)
	}), state
}

// takesClients reports whether a group has a quorum, and is not held. An only voter may be held
// after a start, for as long as group 0 has no quorum.
func (w *crossing) takesClients(group flotilla.GroupID) bool {
	holds := func(id flotilla.NodeID) bool { return w.cluster.Node(id).Host.Group(group).Held() }
	return w.hasQuorum(group) && (w.administrable() || !slices.ContainsFunc(w.in(up), holds))
}

func (w *crossing) nextKey() string {
	w.writes++
	return fmt.Sprint(writePrefix, w.writes)
}

// put writes a new key at a node.
func (w *crossing) put(id flotilla.NodeID, k *tenant) error {
	ctx, conn := w.within(putTimeout), w.owner(id, k)
	if k.labelled == 0 && !k.follows {
		// a copy has it already
		_, _ = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: writeLease, TTL: 1e6})
		r, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{
			Key:   []byte(etcdcaller.NameKey),
			Value: []byte(k.name),
			Lease: writeLease,
		})
		if err != nil {
			return err
		}
		k.labelled = r.Header.Revision
	}

	key := w.nextKey()
	if k.occupant != nil {
		w.owners[key] = []*occupant{k.occupant}
	}
	r, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(key), Lease: writeLease})
	k.writes[key] = r.GetHeader().GetRevision()
	if err == nil {
		if r.Header.Revision <= k.revision {
			w.failf("a put to %s gets revision %d at node %d, and a client has seen %d",
				k.name, r.Header.Revision, id, k.revision)
		}
		k.revision = r.Header.Revision
		w.acknowledged(key, k.name, k.group)
	}
	return err
}

// checkKeys reads the keys of a keyspace that has just taken a write.
func (w *crossing) checkKeys(id flotilla.NodeID, k *tenant) error {
	r, err := pb.NewKVClient(w.owner(id, k)).Range(w.within(putTimeout), &pb.RangeRequest{
		Key:      []byte(writePrefix),
		RangeEnd: []byte("w0"),
	})
	if err != nil {
		return fmt.Errorf("read %s at node %d: %w", k.name, id, err)
	}

	keys := map[string]int64{}
	for _, kv := range r.Kvs {
		if string(kv.Key) == string(kv.Value) {
			keys[string(kv.Key)] = kv.ModRevision
		}
	}
	if err := k.compare(keys, k.revision); err != nil || r.Header.Revision < k.revision {
		w.failf("%s has revision %d at node %d, after %d: %v", k.name, r.Header.Revision, id, k.revision, err)
	}
	maps.Copy(k.writes, keys) // a write that a client has read counts as acknowledged
	return nil
}

// compare fails unless keys have every acknowledged write up to a revision, and nothing that was
// never written or is known to be lost.
func (c *content) compare(keys map[string]int64, upTo int64) error {
	var lacks, surplus []string
	for key, revision := range c.writes {
		if revision != 0 && revision <= upTo && keys[key] != revision {
			lacks = append(lacks, fmt.Sprintf("%s@%d", key, revision))
		}
	}
	for key := range keys {
		if _, written := c.writes[key]; !written {
			surplus = append(surplus, key)
		}
	}
	if len(lacks)+len(surplus) > 0 {
		return fmt.Errorf("it lacks the acknowledged writes %v, and has %v too many",
			slices.Sorted(slices.Values(lacks)), slices.Sorted(slices.Values(surplus)))
	}
	return nil
}

func (w *crossing) kvGroup() flotilla.GroupID { return w.view().Routing.Shards[0] }

// checkKV writes a key of kv, and reads all of them.
func (w *crossing) checkKV() {
	if w.rightsOnly || !w.administrable() || !w.hasQuorum(w.kvGroup()) {
		return
	}
	key := w.nextKey()
	w.eventually(time.Second, func() error { return errOf(w.nativeClient().Put(w.ctx(), []byte(key), nil)) })
	_, r := w.furthest(w.kvGroup())
	w.kv[key] = math.MaxInt64
	for key, index := range w.kv {
		w.kv[key] = min(index, int64(r.Applied))
	}
	if got, want := w.kvKeys(), slices.Sorted(maps.Keys(w.kv)); !slices.Equal(got, want) {
		w.failf("kv has the keys %v, want %v", got, want)
	}
}

func (w *crossing) nativeClient() *client.Client {
	if w.native == nil {
		w.native = w.cluster.Client()
	}
	return w.native
}

func (w *crossing) kvKeys() (keys []string) {
	for item, err := range w.nativeClient().Scan(w.ctx(), nil, client.ScanOptions{}) {
		w.must(err)
		keys = append(keys, string(item.Key))
	}
	return keys
}

// propertyOf names a property of a keyspace, or of the cluster if keyspace is empty. The name ""
// stands for all.
type propertyOf struct{ keyspace, name string }

// seenCatalog is the cluster's properties after a step.
type seenCatalog struct {
	index  flotilla.Index
	groups map[string]flotilla.GroupID
	values map[propertyOf]string
	// states are the newest that were seen, since a keyspace without a quorum does not tell
	// its own.
	states map[flotilla.GroupID]storedState
	// savedIn is the timeline of the backup that has had time to save it, if any.
	savedIn string
}

// ask allows the step to change these properties of a keyspace, or all if it names none. k is nil
// for those of the cluster.
func (w *crossing) ask(k *tenant, names ...string) {
	keyspace := ""
	if k != nil {
		keyspace = k.name
		w.note("%s", k.name)
		w.interrupt(func(c *modelClient) bool { return c.keyspace == k.name })
	}
	if len(names) == 0 {
		names = []string{""}
	}
	for _, name := range names {
		w.asked[propertyOf{keyspace, name}] = true
	}
}

func (w *crossing) observe() seenCatalog {
	view := w.view()
	seen := seenCatalog{
		index:  view.Applied,
		groups: map[string]flotilla.GroupID{},
		values: map[propertyOf]string{},
		states: map[flotilla.GroupID]storedState{},
	}
	if len(w.catalogs) > 0 {
		maps.Copy(seen.states, w.catalogs[len(w.catalogs)-1].states)
	}

	for name, value := range carry.ClusterValues(view) {
		seen.values[propertyOf{"", name}] = value
	}
	// the clients check the rest
	seen.values[propertyOf{"", property.Revocations}] = fmt.Sprint(filtered(view.Revocations(), revokes))
	for _, k := range filtered(w.tenants, (*tenant).exists) {
		seen.groups[k.name] = k.group
		if w.hasQuorum(k.group) {
			seen.states[k.group] = w.stored(k.group)
		}
		group, _ := view.FindGroup(k.group)
		s := seen.states[k.group]
		for name, value := range carry.TenantValues(group, s.head) {
			seen.values[propertyOf{k.name, name}] = value
		}
		seen.values[propertyOf{k.name, usersProperty}] = fmt.Sprint(s.head.Auth.Enabled, s.users)
	}
	return seen
}

// checkProperties fails for a property that has changed although no step has asked for that.
func (w *crossing) checkProperties() {
	w.eventually(time.Second, w.noteLinks)
	now := w.observe()
	for _, k := range filtered(w.tenants, w.works) {
		if err := k.compareHead(now.states[k.group].head); err != nil {
			w.failf("%s: %v", k.name, err)
		}
	}
	if len(w.catalogs) > 0 {
		was := w.catalogs[len(w.catalogs)-1]
		for _, p := range slices.Concat(slices.Collect(maps.Keys(was.values)), slices.Collect(maps.Keys(now.values))) {
			if was.values[p] != now.values[p] && !w.asked[p] && !w.asked[propertyOf{p.keyspace, ""}] &&
				!w.changesByItself(p) {
				w.failf("%s of %s has changed unasked, from %q to %q",
					p.name, cmp.Or(p.keyspace, "the cluster"), was.values[p], now.values[p])
			}
		}
	}
	w.catalogs = append(w.catalogs, now)
	clear(w.asked)
}

func (c *content) compareHead(h state.Head) error {
	if h.Auth.Enabled != c.auth || h.Quota != c.quota {
		return fmt.Errorf("it has Auth %t and the quota %d, want %t and %d", h.Auth.Enabled, h.Quota, c.auth, c.quota)
	}
	if c.fence == fenced && !h.Fenced() {
		return errors.New("it has lost its fence")
	}
	return nil
}

// backupRuns reports whether the cluster has a backup that can be reached.
func (w *crossing) backupRuns() bool { return !w.backup.IsZero() && !w.bucketAway }

func (w *crossing) backupSource() backup.Source {
	s := backup.Source{URL: w.bucket, Timeline: w.timeline}
	if w.identity != "" {
		s.IdentityFiles = []string{w.identity}
	}
	return s
}

func writerOf(s *backup.State) func(io.Writer) error {
	return func(to io.Writer) error { return errOf(s.WriteTo(to)) }
}

// isShipped reports whether the backup must keep up with a keyspace. Nodes that were cut off stay
// out of it until group 0 has a leader again, and status must say so.
func (w *crossing) isShipped(k *tenant) bool {
	saysItFails := slices.ContainsFunc(w.findings, func(f protocol.Finding) bool {
		return f.Code == findings.BackupFailing.Code
	})
	return w.hasQuorum(k.group) && (w.administrable() || !saysItFails)
}

// checkBackup restores the newest moment of each keyspace. That must have all writes of one that is
// shipped, and of any other what it had before.
func (w *crossing) checkBackup() (mayPass error) {
	if err := w.noteLinks(); err != nil {
		return err
	}
	if w.administrable() {
		w.noteBackupSettings()
	}

	due := filtered(w.tenants, func(k *tenant) bool {
		return k.exists() && (w.isShipped(k) || k.heldIn == w.timeline)
	})
	if !w.backupRuns() || len(due) == 0 && !w.administrable() {
		return nil
	}

	r, err := backup.Open(w.ctx(), w.backupSource())
	if err != nil {
		return err
	}
	defer r.Close()

	for _, k := range due {
		if err := w.checkNewestMoment(r, k); err != nil {
			mayPass = errors.Join(mayPass, fmt.Errorf("the newest moment of %s in the backup: %w", k.name, err))
		}
	}
	if mayPass != nil || !w.administrable() {
		return mayPass
	}

	saved, err := r.NewestCatalog(w.ctx())
	if err != nil {
		return err
	}
	if got, want := w.catalogValues(saved), w.catalogValues(w.view()); !reflect.DeepEqual(got, want) {
		return fmt.Errorf("the newest catalog in the backup has %v, want %v", got, want)
	}
	w.catalogs[len(w.catalogs)-1].savedIn = w.timeline
	w.noteStays()
	return nil
}

func (w *crossing) noteBackupSettings() {
	view := w.view()
	w.backup = view.Backup()
	w.timeline = cmp.Or(view.Backup().Timeline, view.Identity.ClusterID.String())
}

// catalogValues returns what a restore takes from a saved catalog.
func (w *crossing) catalogValues(v *catalog.View) (all []any) {
	cluster := carry.ClusterValues(v)
	delete(cluster, levelProperty) // a change of that alone is not saved, and a restore raises it
	for _, k := range w.tenants {
		id, _ := v.Keyspace(k.name)
		g, _ := v.FindGroup(id)
		if id != 0 {
			all = append(all, id, carry.TenantValues(g, state.Head{}))
		}
	}
	return append(all, cluster)
}

func (w *crossing) checkNewestMoment(r *backup.Reader, k *tenant) error {
	current, held := w.isShipped(k), k.heldIn == w.timeline
	s, err := r.Restore(w.ctx(), k.name, backup.Moment{})
	if err != nil {
		return err
	}
	defer s.Close()

	got, err := readStored(writerOf(s))
	if err != nil || s.Group != k.group {
		return fmt.Errorf("it is of group %d, want %d (%v)", s.Group, k.group, err)
	}
	if err := k.compare(got.keys, k.held); held && err != nil {
		w.failf("the backup had %s up to revision %d, and now %v", k.name, k.held, err)
	}
	if current {
		if err := errors.Join(k.compare(got.keys, k.revision), k.compareHead(got.head)); err != nil {
			return err
		}
	}
	if !held || k.heldFrom == 0 {
		k.heldFrom = s.Revision
	}
	k.held, k.heldIn, k.heldFence = s.Revision, w.timeline, got.head.Fenced()
	k.heldAt = s.Time
	return nil
}
