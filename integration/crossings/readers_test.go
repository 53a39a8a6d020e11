//go:build integration

package crossings

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	catalogrestore "flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/pki"
	"flotilla/salvage"
	"flotilla/server/backup"
	"flotilla/snapshotstream/archive"
)

// reader is a command that changes neither the cluster nor its backup. It uses nothing of the
// model, so it can run in any goroutine.
type reader struct {
	name string
	// requests is about how often it can be held: before each request to the bucket, or each time
	// that it has received something from the cluster.
	requests int
	// asksCluster says that it reads the cluster, and not the backup. ofAll says that it gives all
	// keyspaces, and not only that of its query.
	asksCluster, ofAll bool
	read               func(context.Context, *query, *reading) error
}

// query has the arguments of a reader.
type query struct {
	source backup.Source
	// keyspace and moment are for the readers of one keyspace.
	keyspace string
	moment   backup.Moment
	// copies are the keyspaces that a recovery would take from the backup.
	copies []ops.BackupCopy
	// node is the first node of a restored cluster, without its directory.
	node catalogrestore.Config
	// cluster is set for a reader that asks the cluster, which calls progress as it goes.
	cluster  *client.Client
	manifest archive.Manifest
	progress func()
	// dir is an empty directory for the reader's files.
	dir string
}

// reading is what a reader has given. If err is not nil, the reader has refused.
type reading struct {
	err       error
	keyspaces map[string]readKeyspace
	// catalog and others are set by the readers of the whole cluster. others has a digest of each
	// group that is no keyspace.
	catalog *catalog.View
	others  map[flotilla.GroupID]string
	// unsound has the verdicts of a verification that has failed.
	unsound []backup.Verdict
	// warns says that the command tells the operator that this may not be the state asked for.
	warns bool
}

// readKeyspace is one keyspace of a reading. A dry run gives no state, and an export no group. Only
// the restore of a keyspace gives its terms, and the time of its last change.
type readKeyspace struct {
	group   flotilla.GroupID
	state   *storedState
	terms   string
	changed time.Time
}

var (
	saveSnapshot    = &reader{"snapshot save", 8, true, true, readSnapshot}
	exportKeyspace  = &reader{"keyspace export", 1, true, false, readExport}
	verifyAll       = &reader{"backup verify", 40, false, false, verification((*backup.Reader).Verify)}
	verifyLatest    = &reader{"backup verify --latest", 40, false, false, verification((*backup.Reader).VerifyLatest)}
	restoreKeyspace = &reader{"keyspace restore", 25, false, false, fromBackup(readKeyspaceRestore)}
	restoreAll      = &reader{"cluster restore", 35, false, true, readClusterRestore}
	planRestoreAll  = &reader{"cluster restore --dry-run", 25, false, true, readClusterPlan}
	// These two are the part of a recovery that runs on the operator's machine.
	restoreCopies = &reader{"cluster recover", 25, false, false, fromBackup(readCopies)}
	planCopies    = &reader{"cluster recover --dry-run", 20, false, false, fromBackup(readCopiesPlan)}

	allReaders = []*reader{
		saveSnapshot, exportKeyspace, verifyAll, verifyLatest, restoreKeyspace,
		restoreAll, planRestoreAll, restoreCopies, planCopies,
	}
)

// newQuery returns the arguments with which readers find the site's present backup.
func (w *crossing) newQuery(keyspace string) query {
	q := query{source: w.backupSource(), keyspace: keyspace}
	for _, k := range filtered(w.tenants, (*tenant).exists) {
		q.copies = append(q.copies, ops.BackupCopy{Timeline: w.timeline, Name: k.name, Group: k.group})
	}
	if w.restoredTLS == nil {
		bundle := mustValue(w.cluster.CA.IssueNode("test", 1, []string{"127.0.0.1"}, 24*time.Hour))
		w.restoredTLS = pki.NewSource(mustValue(bundle.Credentials()))
	}
	q.node = catalogrestore.Config{
		NodeID: 1,
		Nodes:  map[flotilla.NodeID]string{1: unusedAddress(1)},
		TLS:    w.restoredTLS,
	}
	return q
}

func (r *reader) run(ctx context.Context, q query) reading {
	got := reading{keyspaces: map[string]readKeyspace{}, others: map[flotilla.GroupID]string{}}
	q.dir = mustValue(os.MkdirTemp("", "reader"))
	defer os.RemoveAll(q.dir)
	got.err = r.read(ctx, &q, &got)
	return got
}

// backupRead is the work of a reader on the opened backup.
type backupRead func(context.Context, *backup.Reader, *query, *reading) error

func fromBackup(read backupRead) func(context.Context, *query, *reading) error {
	return func(ctx context.Context, q *query, got *reading) error {
		r, err := backup.Open(ctx, q.source)
		if err != nil {
			return err
		}
		defer r.Close()
		return read(ctx, r, q, got)
	}
}

// verifyMethod is the type of Reader.Verify and of Reader.VerifyLatest.
type verifyMethod func(
	*backup.Reader, context.Context, string, map[flotilla.GroupID]flotilla.StateHash, func(backup.Verdict),
) error

func verification(verify verifyMethod) func(context.Context, *query, *reading) error {
	return fromBackup(func(ctx context.Context, r *backup.Reader, _ *query, got *reading) error {
		var failures error
		err := verify(r, ctx, "", nil, func(v backup.Verdict) {
			if v.Err != nil {
				got.unsound = append(got.unsound, v)
				failures = errors.Join(failures, v.Err)
			}
		})
		return errors.Join(err, failures)
	})
}

func readSnapshot(ctx context.Context, q *query, got *reading) error {
	path := filepath.Join(q.dir, "saved")
	f, err := archive.Create(path, q.manifest, archive.Replace)
	if err != nil {
		return err
	}
	defer f.Abort()
	if _, err := q.cluster.Save(ctx, f, func(client.Saving) { q.progress() }); err != nil {
		return err
	}
	return got.addArchive(path)
}

// progressWriter is a buffer that calls progress before each write.
type progressWriter struct {
	data     bytes.Buffer
	progress func()
}

func (p *progressWriter) Write(data []byte) (int, error) {
	p.progress()
	return p.data.Write(data)
}

func readExport(ctx context.Context, q *query, got *reading) error {
	file := &progressWriter{progress: q.progress}
	if _, err := q.cluster.ExportKeyspace(ctx, q.keyspace, file); err != nil {
		return err
	}
	return got.addKeyspace(q.keyspace, 0, func(to io.Writer) error {
		return errOf(etcdfile.ToState(ctx, to, &file.data, q.dir, 0))
	})
}

func readKeyspaceRestore(ctx context.Context, r *backup.Reader, q *query, got *reading) error {
	s, err := r.Restore(ctx, q.keyspace, q.moment)
	if err != nil {
		return err
	}
	defer s.Close()
	if err := got.addKeyspace(q.keyspace, s.Group, writerOf(s)); err != nil {
		return err
	}
	at := q.moment.Time
	got.warns = !at.IsZero() && (s.Successor != 0 || s.Latest && s.Complete.Before(at))

	k := got.keyspaces[q.keyspace]
	k.changed = s.Time
	if q.moment == (backup.Moment{}) {
		t, err := r.Terms(ctx, q.keyspace, s.Group)
		if err != nil {
			return err
		}
		k.terms = fmt.Sprintf("open: %t, suspended: %t, CAs: %d, revocations: %d",
			t.Access.Open, t.Access.Suspended, len(t.Access.Authorities), len(t.Revoked))
	}
	got.keyspaces[q.keyspace] = k
	return nil
}

// runClusterRestore runs `cluster restore`, which accepts no loss, and returns the new directory.
func runClusterRestore(ctx context.Context, q *query, dryRun bool) (clusterrestore.Result, string, error) {
	request := clusterrestore.Request{From: []string{q.source.URL}, Backup: q.source, Node: q.node, DryRun: dryRun}
	request.Node.Dir = filepath.Join(q.dir, "restored")
	result, err := clusterrestore.Run(ctx, request)
	if errors.Is(err, clusterrestore.ErrLoss) {
		lost := filtered(result.Groups, func(g clusterrestore.Group) bool { return g.Lost })
		err = fmt.Errorf("%w: %q %+v", err, result.Losses, lost)
	}
	return result, request.Node.Dir, err
}

func readClusterPlan(ctx context.Context, q *query, got *reading) error {
	plan, _, err := runClusterRestore(ctx, q, true)
	for _, g := range plan.Groups {
		if g.Keyspace != "" && g.From != "" {
			got.keyspaces[g.Keyspace] = readKeyspace{group: g.ID}
		}
	}
	return err
}

// readClusterRestore reads the restored directory without starting a node there.
func readClusterRestore(ctx context.Context, q *query, got *reading) error {
	_, dir, err := runClusterRestore(ctx, q, false)
	if err != nil {
		return err
	}
	machines := &clusterrestore.Machines{Parent: q.dir}
	defer machines.Discard()
	newMachine := func(id flotilla.GroupID, kind string) (flotilla.StateMachine, error) {
		if m := scratchMachine(q.dir, id, kind); m != nil {
			return m, nil
		}
		return machines.Next(id, kind)
	}
	restored, err := salvage.Open(ctx, salvage.Config{
		Dirs:       []string{dir},
		NewMachine: newMachine,
		DiskKinds:  newMachineBook().diskKinds(""),
		Kept:       clusterrestore.KeyspaceFiles,
	})
	if err != nil {
		return err
	}
	defer restored.Close()

	got.catalog = restored.Catalog
	for g := range restored.Catalog.Live() {
		if g.ID == 0 {
			continue
		}
		s, err := restored.Groups[g.ID].Open(ctx)
		if err != nil {
			return err
		}
		if err := got.addGroup(g.ID, s.Write); err != nil {
			return err
		}
	}
	return nil
}

func readCopies(ctx context.Context, r *backup.Reader, q *query, got *reading) error {
	states := make([]bytes.Buffer, len(q.copies))
	var groups sync.Map
	problems := r.RestoreCopies(ctx, q.copies, func(i int, s *backup.State, _ int64) error {
		groups.Store(i, s.Group)
		states[i].Reset()
		return errOf(s.WriteTo(&states[i]))
	})
	for i, c := range q.copies {
		if group, _ := groups.Load(i); problems[i] == nil {
			problems[i] = got.addKeyspace(c.Name, group.(flotilla.GroupID), copyOf(&states[i]))
		}
	}
	return errors.Join(problems...)
}

func readCopiesPlan(ctx context.Context, r *backup.Reader, q *query, _ *reading) error {
	r.SetThorough(true)
	defer r.SetThorough(false)
	problems, err := r.CheckCopies(ctx, q.copies)
	return cmp.Or(err, errors.Join(problems...))
}

func copyOf(from io.Reader) func(io.Writer) error {
	return func(to io.Writer) error { return errOf(io.Copy(to, from)) }
}

func (got *reading) addArchive(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	r, err := archive.NewReader(bytes.NewReader(data))
	if err != nil {
		return err
	}
	for {
		g, err := r.Next()
		if err == nil && g.Group != 0 {
			got.catalog = r.Catalog()
			err = got.addGroup(g.Group, copyOf(g))
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// addGroup adds a group of got.catalog.
func (got *reading) addGroup(id flotilla.GroupID, write func(io.Writer) error) error {
	if g, _ := got.catalog.FindGroup(id); g.Kind == catalog.KeyspaceKind {
		return got.addKeyspace(g.Name, id, write)
	}
	var written bytes.Buffer
	if err := write(&written); err != nil {
		return err
	}
	kv, state, err := kvwire.ReadState(&written)
	if err != nil {
		return err
	}
	if kv != nil {
		// Each restore takes the group's revision from the clock. The keys keep theirs.
		kv.Revision = 0
		state = kv.Reader()
	}
	digest := sha256.New()
	_, err = io.Copy(digest, state)
	got.others[id] = fmt.Sprintf("%.4x", digest.Sum(nil))
	return err
}

func (got *reading) addKeyspace(name string, group flotilla.GroupID, write func(io.Writer) error) error {
	s, err := readStored(write)
	got.keyspaces[name] = readKeyspace{group: group, state: &s}
	return err
}

// lastWrite returns the revision of the last key that the model counts. Unlike the revision in the
// head, it is the same after a restore.
func (s *storedState) lastWrite() (revision int64) {
	for _, r := range s.keys {
		revision = max(revision, r)
	}
	return revision
}

func (k readKeyspace) String() string {
	if k.state == nil {
		return fmt.Sprint("group ", k.group)
	}
	// fmt sorts the keys of a map
	digest := sha256.Sum256(fmt.Append(nil, k.state.keys, k.state.users, k.state.leaseTTL))
	return fmt.Sprintf("group %d with %d keys up to revision %d, digest %.4x, Auth %t, quota %d; %s",
		k.group, len(k.state.keys), k.state.lastWrite(), digest, k.state.head.Auth.Enabled, k.state.head.Quota, k.terms)
}
