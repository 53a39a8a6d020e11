package etcd

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"

	"github.com/google/go-cmp/cmp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// pair sends each request to etcd and to the subject, and compares the answers.
type pair struct {
	t             *testing.T
	etcd, subject *side
	release       release        // of etcd
	where         string         // for messages
	outcomes      map[string]int // by the text of etcd's error
	differences   int
	// caller is the user whose token goes with each request, if that user has one.
	caller string
	// vagueCodes accepts any code where etcd says Unknown.
	vagueCodes bool
}

// maxDifferences ends a test, since one difference tends to cause the next.
var maxDifferences = flag.Int("differences", 8, "differences from etcd at which a test ends")

// startPair starts one node of each server.
func startPair(t *testing.T, r release) *pair {
	return startPairOf(t, r, 1)
}

// startPairOf starts the given number of nodes of the subject, and as many of etcd up to three. A
// keyspace has three replicas.
func startPairOf(t *testing.T, r release, nodes int, subjectFlags ...string) *pair {
	p := &pair{t: t, release: r, outcomes: map[string]int{}, caller: rootUser}
	p.etcd = startSide(t, rig.Options{Server: rig.Etcd, Build: builds[r], Nodes: nodes})
	p.subject = startSide(t, rig.Options{Server: subject, Nodes: nodes, Flags: subjectFlags})
	p.moveTo(0)
	return p
}

// actAs makes user the caller, until the returned function is called.
func (p *pair) actAs(user string) (back func()) {
	before := p.caller
	p.caller = user
	return func() { p.caller = before }
}

// moveTo takes the client to another node of each side, and waits until that has caught up.
func (p *pair) moveTo(node int) {
	for _, s := range p.sides() {
		s.moveTo(p.t, s.Members[node%len(s.Members)])
	}
}

func (p *pair) sides() []*side { return []*side{p.etcd, p.subject} }

// wantSame reports a difference between etcd's answer and the subject's.
func (p *pair) wantSame(request, want, got any) {
	p.t.Helper()
	diff := cmp.Diff(want, got)
	if diff == "" {
		return
	}
	p.t.Errorf("%sas %q at node %d: %T %.1500s\n(-etcd +subject) %.2500s",
		p.where, p.caller, p.subject.node.ID, request, fmt.Sprint(request), diff)
	p.differences++
	if p.differences == *maxDifferences {
		p.t.FailNow()
	}
}

// compareBoth compares what ask returns for the two sides, and returns etcd's answer.
func compareBoth[R proto.Message](p *pair, request any, ask func(context.Context, *side) (R, error)) (R, error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), rig.Timeout)
	defer cancel()
	want, wantErr := ask(p.etcd.as(ctx, p.caller), p.etcd)
	got, gotErr := ask(p.subject.as(ctx, p.caller), p.subject)
	p.outcomes[status.Convert(wantErr).Message()]++
	if wantErr != nil || gotErr != nil {
		if p.vagueCodes && status.Code(wantErr) == codes.Unknown && gotErr != nil {
			gotErr = status.Error(codes.Unknown, status.Convert(gotErr).Message())
		}
		p.wantSame(request, fmt.Sprint(wantErr), fmt.Sprint(gotErr))
		if ctx.Err() != nil || status.Code(wantErr) == codes.Unavailable || status.Code(gotErr) == codes.Unavailable {
			p.t.Fatal("a server does not answer")
		}
		return want, wantErr
	}

	p.etcd.normalize(want)
	p.subject.normalize(got)
	if p.release == etcd37 && subject == rig.Flotilla {
		dropLeasesAs37(request, got)
	}
	if !proto.Equal(want, got) {
		p.wantSame(request, prototext.Format(want), prototext.Format(got))
	}
	return want, nil
}

// envelope is what a client of gRPC sees around the messages of a call.
type envelope struct {
	// Header is empty if the call ended with trailers alone, which is when gRPC may retry it.
	Header, Trailer metadata.MD
	NewConnection   bool
}

// call compares a call with one request, and its envelope. The messages of a streamed answer
// are merged.
func call[R proto.Message](p *pair, method string, request proto.Message) (R, error) {
	p.t.Helper()
	envelopes := map[*side]envelope{}
	answer, err := compareBoth(p, request, func(ctx context.Context, s *side) (answer R, err error) {
		answer = answer.ProtoReflect().New().Interface().(R)
		stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			return answer, err
		}
		defer func() { envelopes[s] = s.envelopeOf(stream) }()

		err = stream.SendMsg(request)
		if errors.Is(err, io.EOF) { // the server has answered before it read all
			err = nil
		}

		for err == nil {
			part := answer.ProtoReflect().New().Interface()
			err = stream.RecvMsg(part)
			if errors.Is(err, io.EOF) {
				return answer, nil
			}
			proto.Merge(answer, part)
		}
		return answer, err
	})
	p.wantSame(request, envelopes[p.etcd], envelopes[p.subject])
	return answer, err
}

// envelopeOf describes a stream that has ended.
func (s *side) envelopeOf(stream grpc.ClientStream) envelope {
	header, _ := stream.Header()
	from, _ := peer.FromContext(stream.Context())
	before := s.dialledFrom
	s.dialledFrom = from.LocalAddr.String()
	return envelope{Header: header, Trailer: stream.Trailer(), NewConnection: s.dialledFrom != before}
}

// normalize removes what two etcds would not agree on either: identities, terms, tokens, elapsed
// time, and the order of sets.
func (s *side) normalize(answer proto.Message) {
	if a, ok := answer.(interface{ GetHeader() *pb.ResponseHeader }); ok && a.GetHeader() != nil {
		h := a.GetHeader()
		h.ClusterId = min(h.ClusterId, 1)
		h.MemberId = h.MemberId - s.member
		h.RaftTerm = min(h.RaftTerm, 1)
	}
	switch a := answer.(type) {
	case *pb.RangeStreamResponse:
		s.normalize(a.RangeResponse)
	case *pb.LeaseTimeToLiveResponse:
		slices.SortFunc(a.Keys, slices.Compare)
		// a new leader adds an election timeout
		if a.TTL > a.GrantedTTL*9/10 && a.TTL < a.GrantedTTL+5 {
			a.TTL = a.GrantedTTL
		}
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(a.Leases, func(x, y *pb.LeaseStatus) int {
			return slices.Compare([]int64{x.ID}, []int64{y.ID})
		})
	case *pb.AuthenticateResponse:
		a.Token = s.recordToken(a.Token)
	case *pb.AlarmResponse:
		for _, alarm := range a.Alarms {
			alarm.MemberID -= s.member
		}
	}
}

// restart stops or kills the subject's node that the client talks to, and starts it again.
func (p *pair) restart(kill bool) {
	m := p.subject.node
	p.subject.disconnect()
	if kill {
		must(p.t, m.Kill())
	} else {
		must(p.t, m.Stop(testContext(p.t)))
	}
	must(p.t, m.Start())
	for _, s := range p.sides() { // at etcd too, so that both have new connections
		s.moveTo(p.t, s.node)
	}
}
