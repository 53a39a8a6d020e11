package source_test

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/internal/testutil/simtcp"
	"flotilla/server/link/source"
)

var insisting = source.Question{
	Timeout:         6 * time.Second,
	ConnectedWithin: time.Second / 2,
	UntilServed:     true,
	Insist:          true,
}

func TestLinksShareTheDialsOfADeadAddress(t *testing.T) {
	for name, dial := range map[string]func(context.Context) error{
		"refused": func(context.Context) error { return errors.New("refused") },
		"dropped": func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		simulated(t, name, func(t *testing.T) {
			var prober source.Prober
			var dials atomic.Int64
			var probing sync.WaitGroup
			began := time.Now()
			for id := range uint64(200) {
				probing.Go(func() {
					view, err := prober.Probe(t.Context(), source.Config{
						Endpoints: []string{"127.0.0.1:3000"}, ClusterID: id + 1,
						Dial: func(ctx context.Context, _ string) (net.Conn, error) {
							dials.Add(1)
							return nil, dial(ctx)
						},
					}, insisting)
					if err != nil || view.Answers[0].Kind != source.Unreachable {
						t.Errorf("got %+v, %v", view, err)
					}
				})
			}

			probing.Wait()
			if dials.Load() > 15 || time.Since(began) != insisting.Timeout {
				t.Errorf("%d dials in %v", dials.Load(), time.Since(began))
			}
		})
	}
}

func TestProbeRemembersReadsButNotFilesOrConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := simtcp.NewNetwork(0)
		listener, err := network.Listen("127.0.0.1:3000")
		check(t, err)
		f := &fake{
			calls: map[string]int{},
			handlers: map[string]handler{"": answerAs(fakeClusterID), "MemberList": answer(&pb.MemberListResponse{
				Header:  &pb.ResponseHeader{ClusterId: fakeClusterID, MemberId: 2},
				Members: []*pb.Member{{ID: 2}, {ID: 3, IsLearner: true}, {ID: 1}},
			})},
		}
		f.server = grpc.NewServer(grpc.UnknownServiceHandler(f.serve))
		go func() { _ = f.server.Serve(listener) }()
		defer f.server.Stop()

		var prober source.Prober
		dir := writeFiles(t, t.TempDir(), "server-name", "etcd")
		probe := func(dir string, q source.Question) source.View {
			time.Sleep(2 * time.Second) // the last connection no longer counts
			view, err := prober.Probe(
				t.Context(),
				source.Config{Endpoints: []string{"127.0.0.1:3000"}, Credentials: dir, Dial: network.Dial},
				q,
			)
			check(t, err)
			return view
		}
		routine := source.Question{Timeout: time.Second, ConnectedWithin: time.Second, ServedWithin: time.Minute}
		for range 3 {
			v := probe(dir, routine)
			if v.Answers[0] != (source.Answer{Member: 2}) || len(v.Members) != 2 || f.count("Range") != 1 {
				t.Fatalf("got %+v after %d reads", v, f.count("Range"))
			}
		}

		probe(writeFiles(t, dir, "server-name", "other"), routine)
		if f.count("Range") != 2 {
			t.Error("new credentials were not tried")
		}

		missing := filepath.Join(dir, "missing")
		if v := probe(missing, routine); v.Credentials == "" || v.Answers != nil {
			t.Errorf("without credentials: %+v", v)
		}

		// as flotilla leads a caller without a certificate to another keyspace
		f.on("", answerAs(8))
		if v := probe(missing, insisting); v.Answers[0].Kind != source.Credentials {
			t.Errorf("without credentials, at a server that runs: %+v", v)
		}

		f.server.Stop()
		if v := probe(missing, insisting); v.Answers[0].Kind != source.Unreachable {
			t.Errorf("without credentials, at a dead server: %+v", v)
		}

		v := probe(dir, routine)
		if v.Answers[0].Kind != source.Unreachable || v.Answers[0].Member != 2 || len(v.Members) != 2 {
			t.Errorf("at a dead server: %+v", v)
		}
	})
}
