package server

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/record"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// dialPatience is how long a survey waits for the nodes that it has dialled, before it also asks
// over the connections between the nodes. It leaves a survey the time to be repeated.
const dialPatience = reportTimeout / 5

// reportService returns a node's report over the connection between two nodes.
var reportService = peerrpc.NewService(
	"flotilla.report",
	peerrpc.Record[reportRequest](&record.Codec{SkipUnknown: true}),
	peerrpc.Codec[*protocol.Status]{Encode: encodeReport, Decode: decodeReport},
)

// reportRequest is the request of reportService.
type reportRequest struct {
	// Version is the highest version of the clients' protocol that the caller can read.
	Version protocol.Version
	// Selection is an encoded selection.Set, or empty.
	Selection []byte `record:",optional"`
}

// encodeReport encodes a report as a client would get it.
func encodeReport(st *protocol.Status) []byte {
	return protocol.AppendReply(nil, &protocol.Reply{Kind: protocol.ReplyStatus, Status: st})
}

func decodeReport(encoded []byte) (*protocol.Status, error) {
	var reply protocol.Reply
	if err := protocol.DecodeReply(encoded, &reply); err != nil {
		return nil, err
	}
	if reply.Kind != protocol.ReplyStatus {
		return nil, wire.ErrInvalid
	}
	return reply.Status, nil
}

// serveReport is the handler of reportService.
func (s *Server) serveReport(_ context.Context, _ wire.NodeID, q reportRequest) (*protocol.Status, error) {
	if s.ctx.Err() != nil {
		return nil, errClosed
	}
	report, refusal := s.statusFor(protocol.KindReport, q.Selection)
	if refusal != nil {
		return nil, refusal
	}
	return report, nil
}

// fetchReports implements reporter. It dials the nodes as a client, with this node's certificate.
// Nodes answer a client even if their epoch differs from this node's. And only a new connection
// shows that a certificate is refused.
//
// But a node behind NAT or a firewall may be connected only because it has dialled this one. So a
// node that does not answer the dial is asked over that connection.
func (n node) fetchReports(ctx context.Context, ids []wire.NodeID, addrs []string) ([]client.Report, error) {
	cfg, err := n.asClient(addrs)
	if err != nil {
		return nil, err
	}

	ctx, stop := context.WithCancelCause(ctx)
	var called map[wire.NodeID]*protocol.Status
	var calling sync.WaitGroup
	callNow := make(chan struct{})
	calling.Go(func() {
		select {
		case <-ctx.Done():
			return
		case <-callNow:
		case <-time.After(dialPatience):
		}
		called = reportService.Gather(ctx, n.host, ids, reportRequest{protocol.VersionMax, selection.Encoded(ctx)})
		if len(called) == len(ids) {
			stop(survey.ErrNoAnswer)
		}
	})
	reports, err := client.Reports(peeraddr.WithPeerAddresses(ctx, n.host, n.host.NodeID()), cfg)
	if slices.ContainsFunc(reports, couldNotSend) {
		close(callNow)
		calling.Wait()
	}
	stop(nil)
	calling.Wait()

	for i, r := range reports {
		if st := called[ids[i]]; st != nil && (errors.Is(r.Err, survey.ErrNoAnswer) || couldNotSend(r)) {
			reports[i] = client.Report{Status: st}
		}
	}
	return reports, err
}

// couldNotSend reports whether the dial has failed at this node's own socket, as when there is no
// route to the address, or the firewall rejects it.
func couldNotSend(r client.Report) bool { return errors.As(r.Err, new(*os.SyscallError)) }
