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

// The services that nodes call at each other on behalf of keyspaces. Each is declared with its name
// on the wire, and the codecs of its request and of its reply. Node.Start, leases.start and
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
	// historyService gives a node without a replica the events for its watches. The reply is
	// declared as plain bytes, because no codec could handle it. The handler must encode it while
	// it still holds the memory for it, and the caller's decodeHistory needs the request to
	// check it.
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

	// agesService answers with what a node knows of the age of some keyspaces' revisions, for
	// automatic compaction. Versions before 0.4 lack this service and flagsService.
	agesService = peerrpc.NewService(
		"keyspace.ages",
		peerrpc.Record[agesRequest](&agesCodec),
		peerrpc.Record[[]keyspaceAges](&agesCodec),
	)
	// flagsService answers with the setting for automatic compaction in a node's flags.
	flagsService = peerrpc.NewService("keyspace.retention", peerrpc.Empty, recordOf[retention.Policy]())
	// limitsService answers with the limits of a node's etcd port, or with nil if it has none.
	// Versions before 0.5 lack it.
	limitsService = peerrpc.NewService("keyspace.limits", peerrpc.Empty, peerrpc.Optional(recordOf[RequestLimits]()))

	// renewService carries out keep-alives at the keyspace's leader.
	renewService = peerrpc.NewService("keyspace.renew", recordOf[renewRequest](), recordOf[renewReply]())
	// timeToLiveService answers with the nanoseconds that a lease has left, or with nil if that
	// node has not begun to count the lease's time.
	timeToLiveService = peerrpc.NewService(
		"keyspace.ttl", recordOf[leaseRequest](), peerrpc.Optional(recordOf[uint64]()),
	)
	// lockAbandonedService asks a node whether the key of a lock is abandoned, which means that all
	// requests that wrote the key were cancelled. The request is a KeyValue with that key, whose
	// lease field carries the keyspace's group id instead of a lease.
	lockAbandonedService = peerrpc.NewService("keyspace.claim", keyValueCodec, flagCodec)

	// exportService has a replica catch up and create an export.
	exportService = peerrpc.NewService("keyspace.export", peerrpc.GroupID, recordOf[exportHandle]())
	// staleExportService is exportService for a keyspace without a quorum, which cannot catch up.
	// It exports whatever the replica has, including the entries in its log that are not applied.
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
	// retireService retires a keyspace that a restore has replaced, after which it refuses clients'
	// commands. It answers when that is done.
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
		// The local replica cannot be read, so ask the members. Their result counts if the call has
		// succeeded, or may have taken effect. Otherwise return the local storage error, which
		// tells the operator more than their refusals.
		other, failure := service.CallMember(ctx, host.Group(id), request)
		if failure == nil || flotilla.CodeOf(failure) == flotilla.CodeUnknownOutcome {
			return other, failure
		}
	}
	return reply, err
}
