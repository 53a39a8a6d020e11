package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/calls"
	"flotilla/internal/record"
	"flotilla/internal/retention"
	"flotilla/mvcc/mvccwire"
)

// The services of this package. Node.Start and leases.start register their handlers.
var (
	// roomService asks how much disk space a node has for keyspaces.
	roomService = calls.NewService("flotilla.room", calls.Empty, offerCodec)
	// fitService asks a voter whether it has room for commands that are no growth.
	fitService = calls.NewService("keyspace.fit", recordOf[fitRequest](), recordOf[fitReply]())
	// indexService answers with the mvcc.Footprint.Index of a replica.
	indexService = calls.NewService("keyspace.index", calls.GroupID, recordOf[uint64]())
	// recentService takes a keyspace's name, and answers with the node's own part of its recent load and events.
	recentService = calls.NewService("keyspace.recent", calls.Bytes, recordOf[protocol.KeyspaceHistory]())
	// historyService gives a node without a replica the events for its watches. The reply is an encoded history: the handler must
	// encode it while it holds the memory for it, and decodeHistory needs the request to check it.
	historyService = calls.NewService("keyspace.history", historyRequestCodec, calls.Bytes)
	// spaceService says what the size of a replica consists of. It needs no quorum.
	spaceService = calls.NewService("keyspace.space", recordOf[spaceRequest](), calls.Record[spaceReply](&record.Codec{SkipUnknown: true}))
	// permitService has a replica say from its own state whether a caller has a right.
	permitService = calls.NewService("keyspace.permit", recordOf[permitRequest](), calls.Bytes)

	// agesService answers with the timelines that a node has of some keyspaces. Versions before 0.4 lack it, and the next one.
	agesService = calls.NewService("keyspace.ages", calls.Record[agesRequest](&agesCodec), calls.Record[[]keyspaceAges](&agesCodec))
	// flagsService answers with the retention in a node's flags.
	flagsService = calls.NewService("keyspace.retention", calls.Empty, recordOf[retention.Policy]())

	// renewService carries out keep-alives at the keyspace's leader.
	renewService = calls.NewService("keyspace.renew", recordOf[renewRequest](), recordOf[renewReply]())
	// timeToLiveService answers with the nanoseconds that a lease has left, or with nil if its time has not begun.
	timeToLiveService = calls.NewService("keyspace.ttl", recordOf[leaseRequest](), calls.Optional(recordOf[uint64]()))
	// claimService takes a KeyValue whose lease field holds a group's id. It answers whether every write of that key was given up.
	claimService = calls.NewService("keyspace.claim", keyValueCodec, flagCodec)

	// makeService has a replica catch up and make an export.
	makeService = calls.NewService("keyspace.export", calls.GroupID, recordOf[madeExport]())
	// remainsService is makeService for whatever the replica has, including the tail of its log.
	remainsService = calls.NewService("keyspace.export.remains", calls.GroupID, recordOf[madeExport]())
	// readService answers with a piece of an export. A read at the end frees the file.
	readService = calls.NewService("keyspace.export.read", recordOf[pieceRequest](), calls.Bytes)
	// standingService asks how far a replica has come. It needs no quorum.
	standingService = calls.NewService("keyspace.standing", calls.GroupID, recordOf[standing]())
	// logEndService asks where the log of a replica ends. Versions before 0.4 lack it.
	logEndService = calls.NewService("keyspace.log-end", calls.GroupID, recordOf[logEnd]())

	// copyService has a node make a new keyspace from its replica of another.
	copyService = calls.NewService("keyspace.copy", recordOf[copyRequest](), recordOf[flotilla.Imported]())
	// hashService has a replica hash its state.
	hashService = calls.NewService("keyspace.hash", calls.GroupID, recordOf[flotilla.StateHash]())
	// retireService answers once the group is retired.
	retireService = calls.NewService("keyspace.retire", calls.GroupID, calls.Empty)
)

var (
	callCodec record.Codec

	historyRequestCodec = calls.Codec[historyRequest]{Encode: historyRequest.encode, Decode: decodeHistoryRequest}
	keyValueCodec       = calls.Codec[mvccwire.KeyValue]{
		Encode: func(kv mvccwire.KeyValue) []byte { return kv.Append(nil) },
		Decode: mvccwire.ReadKeyValue,
	}
	// flagCodec encodes true as one byte, and false as none.
	flagCodec = calls.Codec[bool]{
		Encode: func(set bool) []byte {
			if set {
				return []byte{1}
			}
			return nil
		},
		Decode: func(b []byte) (bool, error) { return len(b) > 0, nil },
	}
)

func recordOf[T any]() calls.Codec[T] { return calls.Record[T](&callCodec) }

// callReplica calls a service at this node. It goes on to the other members if this node has no replica of the group or cannot read
// it, which also happens when the replica moves away during the call.
func callReplica[Q, R any](ctx context.Context, host *flotilla.Host, id flotilla.GroupID, service calls.Service[Q, R], request Q) (R, error) {
	reply, err := service.Call(ctx, host, host.NodeID(), request)
	switch flotilla.CodeOf(err) {
	case flotilla.CodeUnknownGroup:
		if reply, err = service.CallMember(ctx, host.Group(id), request); flotilla.CodeOf(err) == flotilla.CodeUnreachable {
			err = &flotilla.Error{ // the transport's error knows no group
				Code: flotilla.CodeUnreachable, Group: id,
				Detail: "no node in reach can serve this keyspace: start its nodes, or if they are gone for good, see flotilla keyspace restore",
			}
		}
	case flotilla.CodeStorage:
		// If no member has done anything either, the fault here tells the operator more than their refusals.
		if other, failure := service.CallMember(ctx, host.Group(id), request); failure == nil || flotilla.CodeOf(failure) == flotilla.CodeUnknownOutcome {
			return other, failure
		}
	}
	return reply, err
}
