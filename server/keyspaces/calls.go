package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
	"flotilla/internal/tenant/retention"
	"flotilla/mvcc/mvccwire"
)

// The services that nodes call at each other on behalf of keyspaces. Node.Start, leases.start and
// compactor.start register their handlers.
var (
	// headroomService asks how much disk space a node has for keyspaces.
	headroomService = peerrpc.NewService("flotilla.room", peerrpc.Empty, diskReportCodec)
	// fitService asks a voter whether it has space for commands that do not grow a keyspace.
	fitService = peerrpc.NewService("keyspace.fit", recordOf[fitRequest](), recordOf[fitReply]())
	// indexService answers with the bytes that the index of keys takes in a replica's file
	// (mvcc.Footprint.Index).
	indexService = peerrpc.NewService("keyspace.index", peerrpc.GroupID, recordOf[uint64]())
	// recentService takes a keyspace's name, and answers with the node's own part of its recent
	// load and events.
	recentService = peerrpc.NewService("keyspace.recent", peerrpc.Bytes, recordOf[protocol.KeyspaceHistory]())
	// historyService gives a node without a replica the events for its watches. The reply is an
	// encoded history: the handler must encode it while it holds the memory for it, and
	// decodeHistory needs the request to check it.
	historyService = peerrpc.NewService("keyspace.history", historyRequestCodec, peerrpc.Bytes)
	// spaceService says what the size of a replica consists of. It needs no quorum.
	spaceService = peerrpc.NewService(
		"keyspace.space",
		recordOf[spaceRequest](),
		peerrpc.Record[spaceReply](&record.Codec{SkipUnknown: true}),
	)
	// permitService asks a replica whether a caller has a right. The replica answers from its
	// own state.
	permitService = peerrpc.NewService("keyspace.permit", recordOf[permitRequest](), peerrpc.Bytes)

	// agesService answers with the timelines that a node has of some keyspaces. Versions before 0.4
	// lack this service and the next.
	agesService = peerrpc.NewService(
		"keyspace.ages",
		peerrpc.Record[agesRequest](&agesCodec),
		peerrpc.Record[[]keyspaceAges](&agesCodec),
	)
	// flagsService answers with the retention in a node's flags.
	flagsService = peerrpc.NewService("keyspace.retention", peerrpc.Empty, recordOf[retention.Policy]())
	// limitsService answers with the limits of a node's etcd port, or with nil if it has none.
	// Versions before 0.5 lack it.
	limitsService = peerrpc.NewService("keyspace.limits", peerrpc.Empty, peerrpc.Optional(recordOf[RequestLimits]()))

	// renewService carries out keep-alives at the keyspace's leader.
	renewService = peerrpc.NewService("keyspace.renew", recordOf[renewRequest](), recordOf[renewReply]())
	// timeToLiveService answers with the nanoseconds that a lease has left, or with nil if its time
	// has not begun.
	timeToLiveService = peerrpc.NewService(
		"keyspace.ttl", recordOf[leaseRequest](), peerrpc.Optional(recordOf[uint64]()),
	)
	// lockAbandonedService asks whether all the requests at a node that wrote the key of a lock
	// were cancelled. The request is a KeyValue with that key, whose lease field carries the
	// keyspace's group id instead of a lease.
	lockAbandonedService = peerrpc.NewService("keyspace.claim", keyValueCodec, flagCodec)

	// exportService has a replica catch up and create an export.
	exportService = peerrpc.NewService("keyspace.export", peerrpc.GroupID, recordOf[exportHandle]())
	// staleExportService is exportService without catching up: it exports whatever the replica has,
	// including the unapplied tail of its log.
	staleExportService = peerrpc.NewService("keyspace.export.remains", peerrpc.GroupID, recordOf[exportHandle]())
	// exportChunkService answers with a chunk of an export. A read at the end frees the file.
	exportChunkService = peerrpc.NewService("keyspace.export.read", recordOf[chunkRequest](), peerrpc.Bytes)
	// progressService asks for a replica's progress. It needs no quorum.
	progressService = peerrpc.NewService("keyspace.standing", peerrpc.GroupID, recordOf[replicaProgress]())
	// headService asks for the head of a replica, which is its state apart from keys, leases, users
	// and roles. It needs no quorum. Versions before 0.5 lack it.
	headService = peerrpc.NewService("keyspace.head", peerrpc.GroupID, recordOf[replicaHead]())
	// logEndService asks where the log of a replica ends. Versions before 0.4 lack it.
	logEndService = peerrpc.NewService("keyspace.log-end", peerrpc.GroupID, recordOf[logEnd]())

	// copyService has a node make a new keyspace from its replica of another.
	copyService = peerrpc.NewService("keyspace.copy", recordOf[copyRequest](), recordOf[flotilla.Imported]())
	// hashService has a replica hash its state.
	hashService = peerrpc.NewService("keyspace.hash", peerrpc.GroupID, recordOf[flotilla.StateHash]())
	// retireService answers once the group is retired.
	retireService = peerrpc.NewService("keyspace.retire", peerrpc.GroupID, peerrpc.Empty)
)

var (
	callCodec record.Codec

	historyRequestCodec = peerrpc.Codec[historyRequest]{Encode: historyRequest.encode, Decode: decodeHistoryRequest}
	keyValueCodec       = peerrpc.Codec[mvccwire.KeyValue]{
		Encode: func(kv mvccwire.KeyValue) []byte { return kv.Append(nil) },
		Decode: mvccwire.ReadKeyValue,
	}
	// flagCodec encodes true as one byte, and false as none.
	flagCodec = peerrpc.Codec[bool]{
		Encode: func(set bool) []byte {
			if set {
				return []byte{1}
			}
			return nil
		},
		Decode: func(b []byte) (bool, error) { return len(b) > 0, nil },
	}
)

func recordOf[T any]() peerrpc.Codec[T] { return peerrpc.Record[T](&callCodec) }

// callReplica calls a service at this node. It goes on to the other members if this node has no
// replica of the group or cannot read it, which also happens when the replica moves away during
// the call.
func callReplica[Q, R any](
	ctx context.Context,
	host *flotilla.Host,
	id flotilla.GroupID,
	service peerrpc.Service[Q, R],
	request Q,
) (R, error) {
	reply, err := service.Call(ctx, host, host.NodeID(), request)
	switch flotilla.CodeOf(err) {
	case flotilla.CodeUnknownGroup:
		reply, err = service.CallMember(ctx, host.Group(id), request)
		if flotilla.CodeOf(err) == flotilla.CodeUnreachable {
			err = &flotilla.Error{ // the transport's error does not name the group
				Code: flotilla.CodeUnreachable, Group: id,
				Detail: "no reachable node can serve this keyspace: start its nodes, or if they are gone for good, use flotilla cluster recover",
			}
		}
	case flotilla.CodeStorage:
		// If the members have refused the call too, return the local storage error. It tells the
		// operator more than their refusals.
		other, failure := service.CallMember(ctx, host.Group(id), request)
		if failure == nil || flotilla.CodeOf(failure) == flotilla.CodeUnknownOutcome {
			return other, failure
		}
	}
	return reply, err
}
