package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/record"
	"flotilla/internal/inside"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/internal/pace"
)

// These are the services that nodes call at each other on behalf of keyspaces. A service is a
// remote procedure. Each is declared with its name on the wire, and the codecs of its request and
// of its reply. A name on the wire cannot change, and may differ from the variable's name.
// Node.Start and the start methods of its parts register the handlers.
//
// A replica's own state may be out of date. A service that "needs no quorum" answers from that
// state, and so works even if the keyspace has lost its majority.
var (
	// headroomService asks how much disk space a node has for keyspaces.
	headroomService = peerrpc.NewService("flotilla.room", peerrpc.Empty, diskReportCodec)
	// fitService asks a voter whether its disk has space for some commands that do not make the
	// keyspace larger.
	fitService = peerrpc.NewService("keyspace.fit", recordOf[fitRequest](), recordOf[fitReply]())
	// indexService asks how many bytes the index of keys takes in a replica's file
	// (mvcc.Footprint.Index).
	indexService = peerrpc.NewService("keyspace.index", peerrpc.GroupID, recordOf[uint64]())
	// recentService asks a node for the recent load and events that it has recorded for a keyspace.
	// The request is the keyspace's name.
	recentService = peerrpc.NewService("keyspace.recent", peerrpc.Bytes, recordOf[protocol.KeyspaceHistory]())
	// historyService gives a node without a replica the events for its watches. The reply is
	// declared as plain bytes, and both sides convert it themselves. The handler must encode it
	// before it releases the memory of the events, and the caller's decodeHistory needs the request
	// in order to check the reply. A codec could do neither.
	historyService = peerrpc.NewService("keyspace.history", historyRequestCodec, peerrpc.Bytes)
	// spaceService asks for a breakdown of a replica's size. It needs no quorum.
	spaceService = peerrpc.NewService(
		"keyspace.space",
		recordOf[spaceRequest](),
		peerrpc.Record[spaceReply](&record.Codec{SkipUnknown: true}),
	)
	// permitService asks a replica whether a caller has a right. The replica answers from its
	// own state.
	permitService = peerrpc.NewService("keyspace.permit", recordOf[permitRequest](), peerrpc.Bytes)

	// agesService asks a node what it knows about when the revisions of some keyspaces were made.
	// Automatic compaction needs that to find the revisions that are old enough.
	agesService = peerrpc.NewService(
		"keyspace.ages",
		peerrpc.Record[agesRequest](&agesCodec),
		peerrpc.Record[[]keyspaceAges](&agesCodec),
	)
	// flagsService asks which automatic compaction a node's command-line flags specify.
	flagsService = peerrpc.NewService("keyspace.retention", peerrpc.Empty, recordOf[retention.Policy]())
	// limitsService answers with the limits of a node's etcd port, or with nil if it has none.
	limitsService = peerrpc.NewService("keyspace.limits", peerrpc.Empty, peerrpc.Optional(recordOf[RequestLimits]()))
	// hostsService answers with the host names by which clients reach a node's etcd port.
	hostsService = peerrpc.NewService("keyspace.hosts", peerrpc.Empty, recordOf[hostsReply]())

	// creditService asks a keyspace's leader for credit of its write rate.
	creditService = peerrpc.NewService("keyspace.credit", recordOf[creditRequest](), recordOf[pace.Grant]())

	// renewService renews leases (keep-alives) at the keyspace's leader.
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

	// exportService asks a replica to catch up and create an export, which is a file with the
	// keyspace's state. The reply is a handle for exportChunkService.
	exportService = peerrpc.NewService("keyspace.export", peerrpc.GroupID, recordOf[exportHandle]())
	// staleExportService is exportService for a keyspace without a quorum, which cannot catch up.
	// It exports whatever the replica has, including the entries in its log that are not applied.
	staleExportService = peerrpc.NewService("keyspace.export.remains", peerrpc.GroupID, recordOf[exportHandle]())
	// exportChunkService reads a chunk of an export. A read at the end of the file releases
	// the export.
	exportChunkService = peerrpc.NewService("keyspace.export.read", recordOf[chunkRequest](), peerrpc.Bytes)
	// progressService asks how far a replica has applied its log. It needs no quorum.
	progressService = peerrpc.NewService("keyspace.standing", peerrpc.GroupID, recordOf[replicaProgress]())
	// headService asks for the head of a replica, which is its state apart from keys, leases, users
	// and roles. It needs no quorum.
	headService = peerrpc.NewService("keyspace.head", peerrpc.GroupID, recordOf[replicaHead]())
	// logEndService asks where the log of a replica ends.
	logEndService = peerrpc.NewService("keyspace.log-end", peerrpc.GroupID, recordOf[logEnd]())

	// copyService asks a node to make a new keyspace as a copy of one of its replicas.
	copyService = peerrpc.NewService("keyspace.copy", recordOf[copyRequest](), recordOf[flotilla.Imported]())
	// hashService asks a replica for a hash of its state.
	hashService = peerrpc.NewService("keyspace.hash", peerrpc.GroupID, recordOf[flotilla.StateHash]())
	// retireService retires a keyspace that a restore has replaced, after which it refuses clients'
	// commands. It answers when that is done.
	retireService = peerrpc.NewService("keyspace.retire", peerrpc.GroupID, peerrpc.Empty)
	// resumeService has the leader of a keyspace that is set aside put a live copy in its place.
	resumeService = peerrpc.NewService("keyspace.resume", recordOf[resumeRequest](), peerrpc.Empty)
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

// recordOf returns the codec that encodes a T with package record.
func recordOf[T any]() peerrpc.Codec[T] { return peerrpc.Record[T](&callCodec) }

// callReplica calls a service that needs a replica of group id. It tries this node first. It goes
// on to the other members if this node cannot read its replica, or has none. The latter also
// happens if the replica moves away during the call.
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

// callLeader calls a service at the leader of g, which may be this node.
func callLeader[Q, R any](
	ctx context.Context,
	host *flotilla.Host,
	g *flotilla.Group,
	service peerrpc.Service[Q, R],
	request Q,
) (none R, _ error) {
	switch replica, here := host.Replica(g.ID()); {
	case !here || replica.Err != nil:
		// Without a working replica this node does not know the leader, so ask any member of
		// the group.
		return service.CallMember(ctx, g, request)
	case replica.Leader != 0:
		return service.Call(ctx, host, replica.Leader, request)
	}
	return none, &flotilla.Error{Code: flotilla.CodeNoLeader, Group: g.ID()}
}

// groupForPeer returns the handle with which this node acts on a peer's call. A peer of the last
// release serves below the minimum serving level, and its requests must not fail because this node
// waits.
func (n *Node) groupForPeer(id flotilla.GroupID) *flotilla.Group {
	if inside.Host(n.host).BelowMinLevel() {
		return inside.Unheld(n.host.Group(id))
	}
	return n.host.Group(id)
}
