package source

import (
	"context"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// While a keyspace follows a source, it passes its clients' writes on to that source. A write must
// not take effect twice, so this file keeps track of whether a failed request can have had an
// effect.
//
// Client.do tries one member (node) of the source after another, and each try is a session. It goes
// on to the next member only while session.mustNotRepeat is false. sendOnce sets that flag as soon
// as the request has left, and clears it again only if the member's refusal proves that nothing
// happened.
//
// KindOf classifies the errors of a session, and statusIn extracts the gRPC status from one.

// Outcome says what has become of a forwarded request. Only Fenced and NotSent allow sending
// it again.
type Outcome uint8

// The outcomes.
const (
	// Unknown means that the request may have taken effect, or still may.
	Unknown Outcome = iota
	// Done means that the source has carried it out.
	Done
	// Rejected means that the source has answered with an error, which is meant for the client.
	// That does not rule out an effect: etcd can apply the write that exceeds its quota.
	Rejected
	// Fenced means that the source has refused the request because of etcd's alarm CORRUPT. The
	// following keyspace raises that alarm to stop all writes at the source before it takes over.
	// The request had no effect.
	Fenced
	// NotSent means that no member has accepted it. It had no effect.
	NotSent
)

// Result is the outcome of a forwarded request.
type Result struct {
	Outcome Outcome
	// Response is the source's encoded response, including its header. Revision is the revision in
	// that header. Both are set only if the outcome is Done.
	Response []byte
	Revision int64
	// Err is nil if the outcome is Done, and the source's gRPC status if it is Rejected. Otherwise
	// it is an error such as the other methods of Client return.
	Err error
}

// Forward sends an encoded request of a unary method, such as pb.KV_Txn_FullMethodName. It retries,
// at another member or with a new login token, only if the request has certainly had no effect.
func (c *Client) Forward(ctx context.Context, method string, request []byte) Result {
	var r Result
	mayHaveEffect := false
	r.Err = c.do(ctx, func(s *session) (err error) {
		err = s.confirm(ctx)
		if err == nil {
			r.Response, r.Revision, err = s.sendOnce(ctx, method, request)
		}
		mayHaveEffect = s.mustNotRepeat
		return err
	})
	// If no case applies, the outcome stays Unknown.
	switch {
	case r.Err == nil:
		r.Outcome = Done
	case !mayHaveEffect:
		r.Outcome = NotSent
	case KindOf(r.Err) == Corrupt:
		r.Outcome = Fenced
	case c.isRejection(r.Err, len(request)):
		r.Outcome, r.Err = Rejected, statusIn(r.Err).Err()
	}
	return r
}

// isRejection reports whether err is the source's answer to a request of this size, rather than a
// failure on the way.
func (c *Client) isRejection(err error, size int) bool {
	s := statusIn(err)
	// gRPC uses the same text for two cases: the server has refused the request as too large, or
	// this client has refused the response as too large. Only the first is a rejection. The text
	// names the size of the refused message, so compare that with the size of the request. A
	// response could have the same size by chance, but it is not refused if that size is within
	// this client's limit (maxMessage).
	if KindOf(err) == TooLarge {
		return size <= c.cluster.maxMessage() &&
			strings.HasPrefix(s.Message(), fmt.Sprintf("%s (%d vs.", tooLargePrefix, size))
	}
	switch s.Code() {
	case codes.InvalidArgument, codes.OutOfRange, codes.NotFound, codes.FailedPrecondition, codes.ResourceExhausted:
		// The error must be about the request, not about the member's health. Its text must also
		// have the prefix of etcd's or flotilla's errors, because gRPC itself produces some of
		// these codes when a stream is reset.
		return !isMemberFault(err) &&
			(strings.HasPrefix(s.Message(), etcdPrefix) || strings.HasPrefix(s.Message(), flotillaPrefix))
	}
	return false
}

// confirm checks with a read that the member works and belongs to the source cluster. It skips the
// check if the member has answered within confirmAfter. The point is to find a bad member before
// the write is sent: a failed read can be repeated at another member, whereas a failed write
// often cannot.
func (s *session) confirm(ctx context.Context) (err error) {
	if last := s.conn.answeredAt.Load(); last == nil || time.Since(*last) > confirmAfter {
		_, err = s.revision(ctx)
	}
	return err
}

// sendOnce sends a request with an effect, and sets s.mustNotRepeat unless the member has certainly
// not accepted it. It uses a stream, because a unary call of gRPC does not tell whether it failed
// before or after sending.
func (s *session) sendOnce(ctx context.Context, method string, request any) (encoded []byte, revision int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	st, err := s.open(ctx, method, grpc.StreamDesc{}, request)
	if err != nil {
		return nil, 0, err
	}
	defer st.close()

	s.mustNotRepeat = true
	// If the member is slow, let later requests begin at another member. This request must keep
	// waiting, because it cannot be sent again.
	slow := time.AfterFunc(failoverTimeout, s.markSuspect)
	defer slow.Stop()
	if err := st.grpc.RecvMsg(&encoded); err != nil {
		err = s.wrapError(st.ctx, err)
		// Two refusals prove that the request had no effect. The source checks for a leader before
		// it proposes a request, and checks the caller's credentials before it applies one.
		s.mustNotRepeat = KindOf(err) != NoLeader && KindOf(err) != Credentials
		return nil, 0, err
	}

	// Decode only the response's header, which has the cluster id and the revision.
	var header pb.ResponseHeader
	for f := (mvccwire.Fields{Rest: encoded}); f.Next(); {
		if f.Number == etcdfield.AnyResponseHeader {
			if err := proto.Unmarshal(f.Bytes, &header); err != nil {
				return nil, 0, s.member.errorf(Failed, "decode its response: %w", err)
			}
			break
		}
	}

	if err := s.checkCluster(header.ClusterId); err != nil {
		return nil, 0, err
	}
	return encoded, header.Revision, nil
}
