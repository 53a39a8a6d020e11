package source

import (
	"context"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
)

// KeyspacePath is the prefix of a URL's path that chooses a keyspace of a flotilla cluster, as in
// https://host:2379/keyspace/NAME. With it, one certificate and one list of addresses serve all
// keyspaces of that cluster.
//
// The client puts the path before the name of each gRPC method, as in
// /keyspace/NAME/etcdserverpb.KV/Range. A server that does not know such paths refuses the call. If
// the keyspace were named in a header instead, such a server would ignore the header and answer for
// another keyspace.
const KeyspacePath = linkwire.KeyspacePath

// OfKeyspace returns the URLs of a keyspace. ports are the URLs of its cluster's etcd ports, as
// ParseEndpoints returns them.
func OfKeyspace(ports []string, keyspace string) []string {
	urls := make([]string, len(ports))
	for i, port := range ports {
		urls[i] = port + KeyspacePath + keyspace
	}
	return urls
}

// CutKeyspace is the inverse of OfKeyspace. The keyspace is empty if the URLs name none.
func CutKeyspace(urls []string) (ports []string, keyspace string) {
	for _, u := range urls {
		u, keyspace, _ = strings.Cut(u, KeyspacePath)
		ports = append(ports, u)
	}
	return ports, keyspace
}

// pathOf returns the path of u without a final slash. The path is valid if it is empty, or is
// KeyspacePath followed by a valid name of a keyspace.
func pathOf(u *url.URL) (path string, valid bool) {
	path = strings.TrimRight(u.Path, "/")
	keyspace, named := strings.CutPrefix(path, KeyspacePath)
	return path, path == "" || (named && catalog.CheckKeyspaceName(keyspace) == nil)
}

// prefixUnary and prefixStream are gRPC interceptors. They put the path of the member's URL before
// the name of each method. A member is one server of the source.
func (m *member) prefixUnary(
	ctx context.Context,
	method string,
	request, reply any,
	c *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	o ...grpc.CallOption,
) error {
	return invoke(ctx, m.url.Path+method, request, reply, c, o...)
}

func (m *member) prefixStream(
	ctx context.Context,
	d *grpc.StreamDesc,
	c *grpc.ClientConn,
	method string,
	open grpc.Streamer,
	o ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return open(ctx, d, c, m.url.Path+method, o...)
}

// Site reads the description of a whole flotilla cluster, which a standby of that cluster needs. It
// asks the members in turn, beginning with the preferred one, until one answers. The client's URLs
// must name no keyspace. known is the digest of an earlier description. If that description is
// still current, the result has only the digest.
//
// If all members fail, worst is the most informative of their errors.
func (c *Client) Site(ctx context.Context, known []byte) (_ *ops.Site, worst error) {
	first := int(c.cluster.preferred.Load())
	for i := range c.members {
		s := &session{member: c.members[(first+i)%len(c.members)], timeout: failoverTimeout}
		site, err := s.site(ctx, known)
		if err == nil {
			return site, nil
		}
		// markSuspect makes later calls prefer another member. Keep the first error whose kind is
		// not Unreachable, or else the last error.
		s.markSuspect()
		if worst == nil || KindOf(worst) == Unreachable {
			worst = err
		}
		if ended(ctx) {
			break
		}
	}
	return nil, worst
}

// site reads the description from the session's member.
func (s *session) site(ctx context.Context, known []byte) (*ops.Site, error) {
	encoded, err := s.callSite(ctx, ops.SiteMethod, known)
	if err != nil {
		return nil, err
	}
	site, err := ops.DecodeSite(encoded)
	if err != nil {
		return nil, s.member.errorf(Failed, "its description cannot be read: %w", err)
	}
	return site, nil
}

// SettleOrphans calls ops.OrphansMethod at the preferred member. The client's URLs must name no
// keyspace.
func (c *Client) SettleOrphans(ctx context.Context, erased ops.Orphans) (ops.Orphans, error) {
	s := &session{member: c.members[int(c.cluster.preferred.Load())%len(c.members)], timeout: failoverTimeout}
	encoded, err := s.callSite(ctx, ops.OrphansMethod, erased.Encode())
	if err != nil {
		return ops.Orphans{}, err
	}
	return ops.DecodeOrphans(encoded)
}

// callSite calls a method of the whole cluster. Other calls go through session.run, which first
// logs in and identifies the source. callSite skips those steps, because they need a keyspace.
func (s *session) callSite(ctx context.Context, method string, request []byte) (reply []byte, err error) {
	dialing, cancel := context.WithTimeout(ctx, s.timeout)
	s.conn, err = s.member.connect(dialing)
	cancel()
	if err != nil {
		return nil, err
	}
	defer s.member.release(s.conn)

	err = s.withTimeout(siteTimeout).invoke(ctx, method, request, &reply)
	if err != nil && statusIn(err).Code() == codes.Unimplemented {
		err = s.member.errorf(Unsupported, "it is not the etcd port of a flotilla cluster: follow an etcd with `flotilla keyspace follow`")
	}
	return reply, err
}
