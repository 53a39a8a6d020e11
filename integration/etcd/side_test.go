package etcd

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// side is one of the two clusters of a pair, and a client that talks to one of its nodes at a time.
type side struct {
	*rig.Cluster
	node        *rig.Member
	member      uint64 // the id of node
	conn        *grpc.ClientConn
	dialledFrom string // the client's address in the last call over conn
	web         *httpConn
	watches     *watchStream
	// tokens has the last token of each user, which may have become invalid since. issued is the
	// token in the last answer that had one.
	tokens map[string]string
	issued string
}

func startSide(t *testing.T, o rig.Options) *side {
	if o.Server == rig.Etcd {
		// An election would leave the outcome of a write unknown, so on a busy machine etcd must be
		// slow to start one.
		o.Nodes = min(o.Nodes, 3)
		o.Flags = append(o.Flags, "--bcrypt-cost", "4", "--auth-token-ttl", "86400")
		if o.Nodes > 1 {
			o.Flags = append(o.Flags, "--election-timeout", "3000")
		}
	}
	return &side{Cluster: start(t, o), tokens: map[string]string{}}
}

// as adds the token of user, if there is one.
func (s *side) as(ctx context.Context, user string) context.Context {
	if token := s.tokens[user]; token != "" {
		return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	return ctx
}

// recordToken keeps the token of an answer, and returns what to compare in its place.
func (s *side) recordToken(token string) string {
	s.issued = token
	return fmt.Sprint("a token: ", token != "")
}

func (s *side) disconnect() {
	if s.conn != nil {
		_ = s.conn.Close()
	}
	if s.web != nil {
		_ = s.web.Close()
		s.web = nil
	}
}

// moveTo connects to m. After the linearizable read, m knows all that the client has done at
// other nodes.
func (s *side) moveTo(t *testing.T, m *rig.Member) {
	s.disconnect()
	s.node, s.conn, s.dialledFrom = m, dial(t, m), ""
	must(t, rig.Eventually(s.as(t.Context(), rootUser), func(ctx context.Context) error {
		r, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
		s.member = r.GetHeader().GetMemberId()
		return err
	}))
}

// hasReplica reports whether the client's node of flotilla has a keyspace's file.
func (s *side) hasReplica(t *testing.T) bool {
	files, err := filepath.Glob(filepath.Join(s.node.Data, "keyspaces", "*.tree*"))
	must(t, err)
	return len(files) > 0
}

// compareMember checks at both sides what normalize removes: the ids and terms in headers are those
// that Status and MemberList name. It tries again because a node may be between two terms.
func (p *pair) compareMember() {
	for _, s := range p.sides() {
		must(p.t, rig.Eventually(s.as(p.t.Context(), rootUser), s.checkMember))
	}
}

func (s *side) checkMember(ctx context.Context) error {
	read, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
	if err != nil {
		return err
	}

	st, err := pb.NewMaintenanceClient(s.conn).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return err
	}

	list, err := pb.NewClusterClient(s.conn).MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return err
	}

	for _, h := range []*pb.ResponseHeader{read.Header, st.Header, list.Header} {
		if h.RaftTerm != st.RaftTerm || h.MemberId != s.member || h.ClusterId != read.Header.ClusterId {
			return fmt.Errorf("%s %d: the header %v does not fit the status %v", s.Server.Name, s.node.ID, h, st)
		}
	}

	urls := map[uint64]string{}
	for _, m := range list.Members {
		urls[m.ID] = fmt.Sprint(m.ClientURLs)
	}
	if len(urls) != len(s.Members) || urls[s.member] != "[http://"+s.node.Addr+"]" || urls[st.Leader] == "" {
		return fmt.Errorf("%s %d: the members %v do not fit the status %v", s.Server.Name, s.node.ID, list.Members, st)
	}
	return nil
}
