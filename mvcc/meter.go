package mvcc

import "errors"

// Meter bounds the memory and the processor time of one query, or of one batch of commands. The
// machine calls its methods from the goroutine that runs the query or batch. Each argument total is
// in bytes, and is not an increment: a query that holds 1 MB and needs 2 MB more calls Reserve with
// 3 MB.
type Meter interface {
	// Reserve is called before an allocation, and reports whether it is allowed.
	Reserve(total int64) bool
	// Insist is like Reserve, but cannot refuse. It is called before an allocation that a command
	// cannot do without.
	Insist(total int64)
	// Stage is called as the changes of a batch grow in memory. total is their size, with some to
	// spare, and is separate from the total of Reserve and Insist. Stage cannot refuse the changes.
	// It returns false to say that memory is short. The batch then writes its changes to the file
	// early, unless they are still smaller than overflow.minSpill.
	Stage(total int64) (ok bool)
	// Yield is called at intervals during a long query, and may block. If it returns an error, the
	// query ends with that error.
	Yield() error
}

// ErrNoMemory ends a query because its Meter has refused memory. The query can be repeated once the
// amount that was last refused is available.
var ErrNoMemory = errors.New("the query needs more memory")

// yieldSteps is how many keys or records a query visits between two calls of Meter.Yield. That
// takes 0.1 to 2 ms.
const yieldSteps = 1024

// metering is the part of a draft that reports to the Meter. A draft is the working copy of the
// keyspace on which one query or batch runs. The zero value bounds nothing.
//
// The draft's memory has three parts: the responses to earlier commands of the batch
// (earlierResponses), the response that is being built (d.out), and what an operation gathers on
// the way (scratch).
//
// Processor time is counted in steps, one for each key or record that is passed. After yieldSteps
// of them, the Meter may pause or end a query. It cannot do so to a command, which every replica
// must apply in full.
type metering struct {
	meter            Meter
	isQuery          bool
	earlierResponses int64 // bytes of the responses to earlier commands of the batch
	scratch          int64 // bytes that the current operation has gathered
	steps            int
	// yieldErr is the error of Meter.Yield, if any. It is also stored in the draft's data.Err.
	yieldErr error
}

// memoryWith returns how many bytes the draft will hold after a further allocation of the given
// size.
func (d *draft) memoryWith(more int64) int64 {
	return d.earlierResponses + int64(cap(d.out)) + d.scratch + more
}

// reserve asks the meter whether the draft may allocate more bytes.
func (d *draft) reserve(more int64) bool {
	return d.meter == nil || d.meter.Reserve(d.memoryWith(more))
}

// reserveScratch is like reserve, but also adds the bytes to d.scratch. They count until the
// operation sets d.scratch to 0.
func (d *draft) reserveScratch(bytes int64) bool {
	if !d.reserve(bytes) {
		return false
	}
	d.scratch += bytes
	return true
}

// requireScratch is like reserveScratch, for memory without which the operation would fail. A query
// may be refused that memory. A command always gets it, because its outcome must be the same at all
// replicas, however much memory each has.
func (d *draft) requireScratch(bytes int64) error {
	if d.reserveScratch(bytes) {
		return nil
	} else if d.isQuery {
		return ErrNoMemory
	}
	d.meter.Insist(d.memoryWith(bytes))
	d.scratch += bytes
	return nil
}

// step counts one key or record, and yields after yieldSteps of them. If the meter ends the query,
// d.data.Err is set. All further look-ups in the draft then find nothing, as after a failed read of
// the file.
func (d *draft) step() {
	d.steps++
	if d.steps >= yieldSteps {
		d.yield()
	}
}

// yield gives the meter a chance to pause or end a query.
func (d *draft) yield() {
	// Signal that Apply is making progress, so that a command which reads for a long time is not
	// taken for one that hangs.
	d.reportProgress()
	d.steps = 0
	if d.isQuery && d.meter != nil && d.data.Err == nil {
		d.yieldErr = d.meter.Yield()
		d.data.Err = d.yieldErr
	}
}

// stepBytesRead is like step for a record of the given size. The record counts as one step, plus
// one for each KiB.
func (d *draft) stepBytesRead(bytes int) {
	d.steps += bytes >> 10
	d.step()
}
