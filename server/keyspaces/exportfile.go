package keyspaces

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
)

const (
	// chunkBytes is the size of every chunk but a file's last. Other nodes rely on it to ask for
	// several at a time, so it must not change.
	chunkBytes = 512 << 10
	// maxExports limits the export files that a node holds. maxExportsEach limits those of one
	// keyspace, so that the slow clients of one keyspace cannot prevent the exports of all others.
	maxExports     = 8
	maxExportsEach = 2
	// exportIdleTimeout is how long a file is held without a read or a reminder. It is also how
	// long the file of a paused client is safe from being displaced by another export.
	exportIdleTimeout = time.Minute
	// catchUpTimeout is how long an export waits for this node's replica to catch up.
	catchUpTimeout = 10 * time.Second
)

// exportHandle identifies an export, which is a temporary file with a keyspace's state in the
// format of etcd's database. One node with a replica makes the file and holds it, and the node that
// serves the client fetches it in chunks. Ticket is the file's id at the holder.
type exportHandle struct {
	Holder         flotilla.NodeID
	Ticket         uint64
	Size, Revision int64
}

// chunkRequest asks for the bytes of an export from an offset on. A request for the last byte alone
// is a reminder: the client has paused, and still wants the file.
type chunkRequest struct {
	Ticket uint64
	Offset int64
}

// tempFiles has the temporary files of a node's imports and exports.
//
// An export goes through these steps: reserve gives it a ticket, makeFile converts the replica to
// etcd's format, store keeps the file under the ticket, and serveChunk serves it. The file is freed
// by a read at its end, after exportIdleTimeout without a request, or when its client has paused
// and another export needs its place.
type tempFiles struct {
	dir string
	// imports limits the imports that run at the same time.
	imports *fair.Gate
	// converting lets only one export be made at a time, which limits the use of processor
	// and disk.
	converting *fair.Gate
	mu         sync.Mutex
	exports    map[uint64]*export // by ticket; nil after close
}

// export is a file that this node keeps until it is read. While it is being made, db and idle
// are nil.
type export struct {
	group flotilla.GroupID
	db    *etcdfile.Database
	idle  *time.Timer
	// readAt is when the file was stored, or a chunk of it was last read.
	readAt time.Time
}

var errExportExpired = &wire.Error{
	Code: wire.CodeStorage,
	Detail: "the export was cancelled: it was not read for an hour, or for a minute while other exports waited, " +
		"or its node has stopped",
}

func newTempFiles(dir string) *tempFiles {
	return &tempFiles{
		dir:        dir,
		imports:    fair.NewGate(maxImports),
		converting: fair.NewGate(1),
		exports:    map[uint64]*export{},
	}
}

// reserve returns the ticket for an export of a group. Tickets are random, so that a ticket from
// before a restart matches no export.
func (f *tempFiles) reserve(id flotilla.GroupID) (uint64, error) {
	var displaced *export
	defer func() { displaced.close() }() // after the unlock, because freeing a large file is slow
	f.mu.Lock()
	defer f.mu.Unlock()
	same := 0
	for _, e := range f.exports {
		if e.group == id {
			same++
		}
	}

	isFull := len(f.exports) >= maxExports || same >= maxExportsEach
	if isFull {
		displaced = f.takeLongestPaused(func(e *export) bool {
			return same < maxExportsEach || e.group == id
		})
	}

	switch {
	case f.exports == nil:
		return 0, errExportExpired
	case isFull && displaced == nil:
		return 0, &wire.Error{
			Code:   wire.CodeOverloaded,
			Group:  id,
			Detail: "this node is busy with other exports",
		}
	}
	ticket := rand.Uint64()
	f.exports[ticket] = &export{group: id}
	return ticket, nil
}

// takeLongestPaused removes and returns the export that has not been read for the longest time, if
// that is exportIdleTimeout or more. It considers those for which helps is true. f.mu is held.
func (f *tempFiles) takeLongestPaused(helps func(*export) bool) (found *export) {
	var foundTicket uint64
	for ticket, e := range f.exports {
		isPaused := e.db != nil && time.Since(e.readAt) >= exportIdleTimeout
		if isPaused && helps(e) && (found == nil || e.readAt.Before(found.readAt)) {
			found, foundTicket = e, ticket
		}
	}
	if found != nil {
		delete(f.exports, foundTicket)
	}
	return found
}

// store keeps db as the file of a ticket, and takes ownership of it.
func (f *tempFiles) store(ticket uint64, db *etcdfile.Database) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := f.exports[ticket]
	if e == nil {
		_ = db.Close() // the file is temporary, so a failure loses nothing
		return errExportExpired
	}
	e.db, e.idle = db, time.AfterFunc(exportIdleTimeout, func() { f.free(ticket) })
	e.readAt = time.Now()
	return nil
}

// use returns the file that q asks for, and restarts its idle timeout. It returns nil if there is
// no such file.
func (f *tempFiles) use(q chunkRequest) *etcdfile.Database {
	f.mu.Lock()
	defer f.mu.Unlock()
	e := f.exports[q.Ticket]
	if e == nil || e.db == nil {
		return nil
	}
	if isReminder := q.Offset == e.db.Size()-1; !isReminder {
		e.readAt = time.Now()
	}
	e.idle.Reset(exportIdleTimeout)
	return e.db
}

func (f *tempFiles) free(ticket uint64) {
	f.mu.Lock()
	e := f.exports[ticket]
	delete(f.exports, ticket)
	f.mu.Unlock()
	e.close()
}

func (f *tempFiles) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.exports {
		e.close()
	}
	f.exports = nil
}

func (e *export) close() {
	if e != nil && e.db != nil {
		e.idle.Stop()
		_ = e.db.Close() // the file is temporary, so a failure loses nothing
	}
}

// serveChunk returns the next chunk of an export. At the end of the file it returns no bytes, and
// frees the file.
func (f *tempFiles) serveChunk(_ context.Context, _ flotilla.NodeID, q chunkRequest) ([]byte, error) {
	db, offset := f.use(q), q.Offset
	if db == nil {
		return nil, errExportExpired
	}
	if offset >= db.Size() {
		f.free(q.Ticket)
		return nil, nil
	}
	chunk := make([]byte, min(chunkBytes, db.Size()-offset))
	if n, err := db.ReadAt(chunk, offset); n < len(chunk) {
		return nil, &wire.Error{Code: wire.CodeStorage, Detail: "read the export: " + err.Error()}
	}
	return chunk, nil
}

// machineFinder returns this node's state machine of a keyspace, from which an export is made.
type machineFinder func(context.Context, flotilla.GroupID) (*mvcc.Machine, error)

// stateWriter writes the state that is to be exported, in the machine's own format.
type stateWriter func(context.Context, flotilla.GroupID, *mvcc.Machine, io.Writer) error

func writeApplied(_ context.Context, _ flotilla.GroupID, m *mvcc.Machine, w io.Writer) error {
	return m.WriteState(w)
}

// serveExport makes an export that includes all writes acknowledged before the call. That needs
// a quorum.
func (n *Node) serveExport(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (exportHandle, error) {
	return n.makeExport(ctx, id, n.caughtUpWithTrueTTLs, n.writeWithTrueTTLs)
}

// serveStaleExport makes an export without a quorum. It takes this node's replica, however far
// behind that is, together with the entries of the local log that are not applied yet.
func (n *Node) serveStaleExport(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (exportHandle, error) {
	return n.makeExport(ctx, id, n.localMachine, n.writeWithTail)
}

// makeExport makes an export of a group, and keeps it until it is read.
func (n *Node) makeExport(
	ctx context.Context,
	id flotilla.GroupID,
	find machineFinder,
	write stateWriter,
) (exportHandle, error) {
	ticket, err := n.tempFiles.reserve(id)
	if err != nil {
		return exportHandle{}, err
	}

	var db *etcdfile.Database
	err = n.guard.Do(id, "an export", func() (err error) {
		db, err = n.makeFile(ctx, id, find, write)
		return err
	})
	// guard.Do turns a panic into an error, which Aborted recognizes. CodeStorage makes the caller
	// ask the other replicas, without retrying here.
	if guard.Aborted(err) {
		err = &wire.Error{Code: wire.CodeStorage, Group: id, Detail: err.Error()}
	}
	if err != nil {
		n.tempFiles.free(ticket)
		return exportHandle{}, err
	}
	handle := exportHandle{Holder: n.Host().NodeID(), Ticket: ticket, Size: db.Size(), Revision: db.Revision}
	return handle, n.tempFiles.store(ticket, db)
}

// caughtUp returns this node's machine once it has applied every write that was acknowledged before
// the call. It fails with CodeUnknownGroup if the caller should try another member.
//
// It commits an entry and waits until the local replica has applied it. A successful linearizable
// query would prove nothing about this replica, because the leader answers a query on behalf of a
// replica that is stuck.
func (n *Node) caughtUp(ctx context.Context, id flotilla.GroupID) (*mvcc.Machine, error) {
	absent := &wire.Error{
		Code:   wire.CodeUnknownGroup,
		Group:  id,
		Detail: "no replica here is up to date",
	}
	machine := n.Store().Lookup(id)
	if machine == nil {
		return nil, absent
	}

	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	// Check that the voters have disk space for the entry.
	if err := n.AdmitEntry(ctx, id); err != nil {
		return nil, err
	}

	group := inside.Unheld(n.Host().Group(id))
	// A command that renews an empty list of leases serves as an entry without effect.
	barrier, err := group.Propose(ctx, mvccwire.Request(mvccwire.OpLeaseRenew, nil))
	if flotilla.CodeOf(err) == wire.CodeNoLeader {
		return nil, err
	} else if err != nil {
		return nil, &wire.Error{Code: wire.CodeNoLeader, Group: id, Detail: err.Error()}
	}
	// Give up if the local replica does not apply the entry in time, or has been replaced
	// meanwhile.
	if group.Wait(ctx, barrier.Index) != nil || n.Store().Lookup(id) != machine {
		return nil, absent
	}
	// A keyspace that follows a source is empty until the first copy of that source has arrived.
	// Refuse it, because an empty export could be mistaken for a backup.
	if machine.Link().State == linkwire.Copying {
		return nil, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the keyspace is still being copied from its source",
		}
	}
	return machine, nil
}

// makeFile converts this node's replica to a database file of etcd. One goroutine writes the
// replica's state into a pipe, and etcdfile.FromState builds the file from the other end.
func (n *Node) makeFile(
	ctx context.Context,
	id flotilla.GroupID,
	find machineFinder,
	write stateWriter,
) (*etcdfile.Database, error) {
	machine, err := find(ctx, id)
	if err != nil {
		return nil, err
	}
	if err := n.tempFiles.converting.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer n.tempFiles.converting.Release(1)

	from, to := io.Pipe()
	var writing sync.WaitGroup
	defer writing.Wait()
	defer from.Close()

	writing.Go(func() {
		to.CloseWithError(n.guard.Do(id, "an export", func() error {
			return write(ctx, id, machine, to)
		}))
	})
	db, err := etcdfile.FromState(ctx, from, n.tempFiles.dir)
	if err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeStorage,
			Group:  id,
			Detail: "make the export: " + err.Error(),
		}
	}
	return db, nil
}
