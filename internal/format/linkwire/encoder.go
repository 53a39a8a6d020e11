package linkwire

import "flotilla/internal/format/mvccwire"

const (
	// commandBytes is the size of one part of a large revision. It is also the size from which a
	// command takes no further item. An item may be about that large itself, so no command is much
	// larger than twice commandBytes.
	commandBytes = 512 << 10
	// entryBytes is the approximate overhead of a record or a lease in the keyspace's file, not
	// counting keys and values.
	entryBytes = 64
	// keyCopies is how many copies of its key a delete adds to the keyspace's file: in the record,
	// the index and the history.
	keyCopies = 3
)

// Encoder turns the events of a watch on all keys of a source into replay commands, which repeat
// those events in the keyspace that follows it. The commands must be proposed in order. The zero
// value is ready.
//
// A command is a list of items. An item is the grant of a lease, or a Chunk, which holds the
// encoded events of one revision. Small revisions are whole items, and share a command. A revision
// above commandBytes is cut into parts, each in a command of its own. For example, one of 1,200 KiB
// becomes parts of 512, 512 and 176 KiB. The keyspace stores (stages) the parts, and applies them
// together when the last one arrives. Each part has a checksum that also covers the parts
// before it.
type Encoder struct {
	// complete has the finished commands that Take has not returned yet.
	complete [][]byte
	command  []byte // the command that is being filled, or nil
	// chunk holds the events of the current revision that are in no command yet. Its Index is the
	// number of parts that were cut off so far, and its Sum is the checksum of the last of them.
	// Its Growth estimates by how many bytes the whole revision makes the keyspace's file grow.
	chunk    Chunk
	kvBuffer []byte // a reusable buffer for one encoded key-value pair
}

// Lease adds an item that grants the lease id. It takes effect before the events that are added
// afterwards.
func (e *Encoder) Lease(id, ttl int64) {
	e.command = mvccwire.AppendBytes(e.commandWithRoom(), ItemGrant,
		appendInts(nil, []int64{leaseID: id, leaseTTL: ttl}))
}

// Event adds a copy of the next event. Its revision is kv.ModRevision, also for a deletion.
func (e *Encoder) Event(kv mvccwire.KeyValue, deleted bool) {
	chunk := &e.chunk
	if kv.ModRevision < 1 {
		// The revision is invalid. The keyspace refuses -1, whereas 0 would mark a chunk of users.
		kv.ModRevision = -1
	}
	if chunk.Revision != 0 && chunk.Revision != kv.ModRevision {
		e.endChunk()
	}

	chunk.Revision = kv.ModRevision
	if deleted {
		chunk.Body = mvccwire.AppendBytes(chunk.Body, EventDelete, kv.Key)
		chunk.Growth += keyCopies * int64(len(kv.Key)+entryBytes)
	} else {
		e.kvBuffer = kv.Append(e.kvBuffer[:0])
		chunk.Body = mvccwire.AppendBytes(chunk.Body, EventPut, e.kvBuffer)
		chunk.Growth += int64(len(e.kvBuffer) + entryBytes)
	}
	e.cutParts()
}

// Take returns the commands that are complete so far. It may be called in the middle of a revision.
func (e *Encoder) Take() (commands [][]byte) {
	commands, e.complete = e.complete, nil
	return commands
}

// Flush ends the current revision, and returns all remaining commands. Call it only after all
// events of that revision have been added.
func (e *Encoder) Flush() [][]byte {
	if e.chunk.Revision != 0 {
		e.endChunk()
	}
	e.endCommand()
	e.chunk.Body, e.kvBuffer = nil, nil // an idle link keeps no buffers
	return e.Take()
}

// commandWithRoom returns the command that the next item is appended to. It begins a new one if
// there is none, or if the current one is full. The caller stores the result in e.command.
func (e *Encoder) commandWithRoom() []byte {
	if len(e.command) >= commandBytes {
		e.endCommand()
	}
	if e.command == nil {
		return []byte{byte(mvccwire.OpReplay)}
	}
	return e.command
}

// endCommand moves the command that is being filled, if there is one, to e.complete.
func (e *Encoder) endCommand() {
	if e.command != nil {
		e.complete, e.command = append(e.complete, e.command), nil
	}
}

// cutParts cuts parts of commandBytes off the front of the current chunk's body. It always leaves
// at least one byte, so that the last part, which endChunk adds, is not empty.
func (e *Encoder) cutParts() {
	for chunk := &e.chunk; len(chunk.Body) > commandBytes; chunk.Body = chunk.Body[commandBytes:] {
		e.addPart(Chunk{Body: chunk.Body[:commandBytes], Growth: commandBytes})
	}
}

// addPart gives a part the next number and its checksum, and puts it into a command of its own.
func (e *Encoder) addPart(part Chunk) {
	part.Revision = e.chunk.Revision
	part.Index = e.chunk.Index
	part.Sum = part.SumAfter(e.chunk.Sum)
	e.chunk.Index, e.chunk.Sum = part.Index+1, part.Sum
	e.endCommand()
	e.complete = append(e.complete, part.appendAs(e.commandWithRoom(), ItemPart))
}

// endChunk ends the current revision: as a whole item, or as the last part if it was cut.
func (e *Encoder) endChunk() {
	if chunk := e.chunk; chunk.Index == 0 {
		e.command = chunk.appendAs(e.commandWithRoom(), ItemWhole)
	} else {
		e.addPart(Chunk{Body: chunk.Body, Growth: chunk.Growth, Last: true})
	}
	e.chunk = Chunk{Body: e.chunk.Body[:0]}
}
