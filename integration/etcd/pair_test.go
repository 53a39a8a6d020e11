package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"

	"github.com/google/go-cmp/cmp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// side is one of the two servers of a pair.
type side struct {
	*rig.Cluster
	conn    *grpc.ClientConn
	member  uint64
	watches *watchStream
}

// pair sends each request to etcd and to the subject, and compares the answers.
type pair struct {
	t             *testing.T
	etcd, subject *side
	where         string         // for messages
	outcomes      map[string]int // by the text of etcd's error
	differences   int
	// vagueCodes accepts any code where etcd says Unknown.
	vagueCodes bool
}

// maxDifferences ends a test, since one difference tends to cause the next.
const maxDifferences = 8

func startPair(t *testing.T, subjectFlags ...string) *pair {
	startSide := func(server *rig.Program, flags ...string) *side {
		s := &side{Cluster: startOne(t, server, flags...)}
		s.conn = dial(t, s.Members[0])
		st, err := pb.NewMaintenanceClient(s.conn).Status(patient(t), &pb.StatusRequest{})
		must(t, err)
		s.member = st.Header.MemberId
		return s
	}
	return &pair{t: t, etcd: startSide(rig.Etcd), subject: startSide(subject, subjectFlags...), outcomes: map[string]int{}}
}

func (p *pair) sides() []*side { return []*side{p.etcd, p.subject} }

// same reports a difference between etcd's answer and the subject's.
func (p *pair) same(request, want, got any) {
	p.t.Helper()
	diff := cmp.Diff(want, got)
	if diff == "" {
		return
	}
	p.t.Errorf("%s%T %.1500s\n(-etcd +subject) %.2500s", p.where, request, fmt.Sprint(request), diff)
	if p.differences++; p.differences == maxDifferences {
		p.t.FailNow()
	}
}

// both compares what ask returns for the two sides, and returns etcd's answer.
func both[R proto.Message](p *pair, request any, ask func(context.Context, *side) (R, error)) (R, error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), rig.Patience)
	defer cancel()
	want, wantErr := ask(ctx, p.etcd)
	got, gotErr := ask(ctx, p.subject)
	p.outcomes[status.Convert(wantErr).Message()]++
	if wantErr != nil || gotErr != nil {
		if p.vagueCodes && status.Code(wantErr) == codes.Unknown && gotErr != nil {
			gotErr = status.Error(codes.Unknown, status.Convert(gotErr).Message())
		}
		p.same(request, fmt.Sprint(wantErr), fmt.Sprint(gotErr))
		if ctx.Err() != nil || status.Code(wantErr) == codes.Unavailable || status.Code(gotErr) == codes.Unavailable {
			p.t.Fatal("a server does not answer")
		}
		return want, wantErr
	}
	p.etcd.blur(want)
	p.subject.blur(got)
	if !proto.Equal(want, got) {
		p.same(request, prototext.Format(want), prototext.Format(got))
	}
	return want, nil
}

// call compares a call with one request. The messages of a streamed answer are merged.
func call[R proto.Message](p *pair, method string, request proto.Message) (R, error) {
	p.t.Helper()
	return both(p, request, func(ctx context.Context, s *side) (answer R, err error) {
		answer = answer.ProtoReflect().New().Interface().(R)
		stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
		if err == nil {
			err = stream.SendMsg(request)
		}
		for err == nil {
			part := answer.ProtoReflect().New().Interface()
			if err = stream.RecvMsg(part); errors.Is(err, io.EOF) {
				return answer, nil
			}
			proto.Merge(answer, part)
		}
		return answer, err
	})
}

// blur removes what two etcds would not agree on either: identities, terms, elapsed time, and the order of sets.
func (s *side) blur(answer proto.Message) {
	if a, ok := answer.(interface{ GetHeader() *pb.ResponseHeader }); ok && a.GetHeader() != nil {
		h := a.GetHeader()
		h.ClusterId, h.MemberId, h.RaftTerm = min(h.ClusterId, 1), h.MemberId-s.member, min(h.RaftTerm, 1)
	}
	switch a := answer.(type) {
	case *pb.RangeStreamResponse:
		s.blur(a.RangeResponse)
	case *pb.LeaseTimeToLiveResponse:
		slices.SortFunc(a.Keys, slices.Compare)
		if a.TTL > a.GrantedTTL*9/10 && a.TTL < a.GrantedTTL+5 { // a new leader adds an election timeout
			a.TTL = a.GrantedTTL
		}
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(a.Leases, func(x, y *pb.LeaseStatus) int { return slices.Compare([]int64{x.ID}, []int64{y.ID}) })
	case *pb.AlarmResponse:
		for _, alarm := range a.Alarms {
			alarm.MemberID -= s.member
		}
	}
}

// restart stops or kills the subject, and starts it again.
func (p *pair) restart(kill bool) {
	m := p.subject.Members[0]
	must(p.t, p.subject.conn.Close())
	if kill {
		must(p.t, m.Kill())
	} else {
		must(p.t, m.Stop(patient(p.t)))
	}
	must(p.t, m.Start())
	must(p.t, p.subject.Wait(p.t.Context()))
	p.subject.conn = dial(p.t, m)
}
