package mvcc

import (
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc/internal/tree"
)

// errOverflow ends the attempt to apply a batch in memory. ApplyMetered then calls applyLarge.
var errOverflow = errors.New("the changes of a batch do not fit in memory")

// overflow bounds the memory that the changes of a batch of commands take. The length of the
// commands says nothing about that memory: a command of a few bytes can delete a million keys, or
// store a large value again with etcd's option ignore_value.
//
// overflow is a part of a draft, the working copy of the keyspace to which a batch is applied. A
// draft's data consists of the keyspace's file (data.Stored) and of a layer in memory with the
// changes that are not in the file yet (data.Recent). A flush writes the layer to the file and
// commits the file. The draft's undo list can revert the current command's changes to the layer.
// Any failure is stored in data.Err, and ends the batch.
//
// The Meter is the keyspace's memory budget. Meter.Stage asks it for memory for the batch's
// changes, and reports whether there is enough.
//
// A batch is applied in at most two attempts:
//
//  1. The first keeps all changes in the layer. If the layer outgrows limit, or the Meter has no
//     memory for it, the attempt ends with errOverflow and the draft is dropped.
//  2. The second, in applyLarge, "spills" the layer each time that happens: it merges the layer
//     into the file without a commit, and goes on with an empty layer. One commit at the end makes
//     the whole batch durable, so the file never shows a part of it.
type overflow struct {
	limit          int64  // the size of the draft's layer above which it must be spilled
	spillTo        *Store // the store to spill to; nil in the first attempt
	spilledBytes   int64  // bytes of all layers that were spilled
	lastSpillBytes int64  // bytes of the last layer that was spilled
	// before is the data as it was before the current command, if some of that command's changes
	// have been spilled. The undo list cannot revert those, so a refused command restores the data
	// from this field.
	before *tree.Map

	// These fields keep the Meter informed of the layer's growth.
	earlierBytes int64 // bytes of the layer that belong to earlier batches
	staged       int64 // the total that was last passed to Meter.Stage
	minSpill     int64 // changes of fewer bytes are not spilled, even if the Meter has no memory
	mustSpill    bool  // the Meter has no memory, so the layer is spilled at the next chance
}

// stageStep is how far the changes of a batch may grow between two calls of Meter.Stage. A batch
// that stays below it makes no call.
const stageStep = 64 << 10

// minSpillPart determines overflow.minSpill, which is an eighth of Options.FlushBytes. A batch may
// keep that many bytes of changes in memory even if the Meter has no memory left. The allowance is
// small, because hundreds of keyspaces may apply at the same time.
const minSpillPart = 8

// reserveChange asks the Meter for memory for an upcoming change of about that many bytes. If the
// Meter has none, the next spillIfFull spills the layer.
func (d *draft) reserveChange(bytes int) {
	o := &d.overflow
	batchBytes := d.data.Recent.Bytes - o.earlierBytes
	if total := batchBytes + int64(bytes); d.meter != nil && total > max(o.staged, stageStep) {
		// Ask for a step more than is needed, so that the next changes need no call.
		o.staged = total + stageStep
		o.mustSpill = !d.meter.Stage(o.staged) && batchBytes >= o.minSpill
	}
}

// applyLarge applies a batch straight to the file, as one commit. It first flushes the changes of
// earlier batches (catchUp), so that none are left in memory.
func (m *Machine) applyLarge(batch []flotilla.Command, meter Meter) ([][]byte, error) {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	if err := m.catchUp(); err != nil {
		return nil, err
	}

	// A rewrite copies the file's live data to a new file, slice by slice. Finish one that is under
	// way, because its copy would miss this batch.
	for m.rewrite != nil {
		_ = m.rewriteSlice() // a failure also ends the rewrite, and Tick begins another
	}

	// A keyspace that has never been flushed has no file yet. Create one with an empty tree, so
	// that there is something to spill to. v is the machine's current state.
	if v := m.view.Load(); v.data.Stored.File == nil {
		err := m.withFile(func(*draft) error {
			return m.commit(tree.Version{}, tree.Layer{}, v.head, v.sweep)
		})
		if err != nil {
			return nil, err
		}
	}

	// If an earlier attempt at this batch has filled the disk, largeBatchSpace is the least space
	// that the batch needs. Otherwise it is 0. Fail early until that much is free. The node retries
	// with each tick, and each attempt would fill the disk again and so stop the Raft log of all
	// other keyspaces.
	if err := m.store.checkFreeSpace(m.plan.largeBatchSpace); err != nil {
		return nil, m.classify(err)
	}
	// The last argument lets the batch spill to the file.
	return m.applyBatch(batch, meter, true)
}

// commitLarge spills the rest of d's changes and commits the file. The commit also stores d.head,
// which has the keyspace's revision and other counters, and d.sweep, the progress of removing
// compacted history.
//
// If that fails, commitLarge sets d.data.Err and takes all spilled changes out of the file again.
// If the disk was full, it also records how much space the next attempt needs at least.
func (m *Machine) commitLarge(d *draft) {
	d.spillLayer()
	if d.data.Err == nil {
		d.data.Err = m.commitWithMetadata(d.data.Stored, d.head, d.sweep)
	}
	m.plan.largeBatchSpace = 0
	if d.data.Err != nil {
		grownTo := m.fileBytes()
		d.data.Stored.File.Revert()
		if fileutil.IsDiskFull(d.data.Err) {
			// The batch needs what it had added to the file, and the layer that did not fit.
			m.plan.largeBatchSpace = grownTo - m.fileBytes() + d.overflow.lastSpillBytes
		}
		return
	}
	m.stored = d.head
	// The file has grown, so a sweep that is under way must do more work to keep ahead.
	m.addSweepWork(d.overflow.spilledBytes)
}

// spillIfFull spills the layer if it is over its limit, or if the meter demands it. Call it after a
// change, and never during a scan, because it replaces d.data.
func (d *draft) spillIfFull() {
	if d.data.Recent.Bytes > d.overflow.limit || d.overflow.mustSpill {
		d.spillLayer()
	}
}

// spillLayer merges the draft's layer into the file without a commit, and leaves the draft with an
// empty layer. If it fails, or if the draft may not write the file, it sets d.data.Err.
func (d *draft) spillLayer() {
	o, layer := &d.overflow, d.data.Recent
	if d.data.Err != nil {
		return
	}
	if o.spillTo == nil {
		d.data.Err = errOverflow
		return
	}

	stored, err := o.spillTo.merge(d.data.Stored, layer.Changes(), layer.Bytes)
	if err == nil {
		// Sync each spill, because one large sync at the end would delay the syncs of the log.
		err = stored.SyncAndVerify()
	}

	// The undo list applies only to this layer, and is emptied below. So keep the data from before
	// the current command, in case that command is refused.
	o.before = new(d.beforeCommand())
	o.spilledBytes += layer.Bytes
	o.lastSpillBytes = layer.Bytes
	o.earlierBytes = 0
	o.staged = 0
	o.mustSpill = false
	d.data = tree.Reader{Stored: stored, Err: err}
	d.undo = d.undo[:0]
}

// beforeCommand returns the data without the current command's changes. It may undo those in d's
// layer, so the caller must replace d.data afterwards.
func (d *draft) beforeCommand() tree.Map {
	if d.overflow.before != nil {
		return *d.overflow.before
	}
	for _, u := range slices.Backward(d.undo) {
		d.data.Recent.Undo(u)
	}
	return d.data.Map
}
