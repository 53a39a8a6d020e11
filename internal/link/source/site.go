package source

import (
	"context"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

// KeyspacePath begins the path of a URL that chooses a keyspace of a flotilla cluster, as in
// https://host:2379/keyspace/NAME. So one certificate and one list of addresses serve all keyspaces
// of that cluster. The path is sent before the name of each gRPC method, and not in a header. A
// server that does not know such paths then refuses the call, whereas it would ignore a header and
// answer for another keyspace.
const KeyspacePath = "/keyspace/"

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

// pathOf returns the path of a URL without a final slash, and whether it is empty or names a
// keyspace.
func pathOf(u *url.URL) (path string, valid bool) {
	path = strings.TrimRight(u.Path, "/")
	keyspace, named := strings.CutPrefix(path, KeyspacePath)
	return path, path == "" || named && catalog.CheckKeyspaceName(keyspace) == nil
}

// prefixUnary and prefixStream put the path of the member's URL before each method.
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

// Site reads the description of a whole flotilla cluster, from the first member that gives it. The
// client's URLs must name no keyspace. known is the digest of an earlier description. If that is
// still current, the result has only the digest.
func (c *Client) Site(ctx context.Context, known []byte) (_ *ops.Site, worst error) {
	first := int(c.cluster.preferred.Load())
	for i := range c.members {
		s := &session{member: c.members[(first+i)%len(c.members)], timeout: failoverTimeout}
		site, err := s.site(ctx, known)
		if err == nil {
			return site, nil
		}
		// Make later calls prefer another member. Of the errors, keep the first that says more than
		// Unreachable.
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

// site reads the description at one member. Other calls go through session.run, which first logs in
// and identifies the source. site does not, because that would need a keyspace.
func (s *session) site(ctx context.Context, known []byte) (_ *ops.Site, err error) {
	dialing, cancel := context.WithTimeout(ctx, s.timeout)
	s.conn, err = s.member.connect(dialing)
	cancel()
	if err != nil {
		return nil, err
	}
	defer s.member.release(s.conn)

	ctx, cancel = context.WithTimeout(ctx, siteTimeout)
	defer cancel()
	var encoded []byte
	if err := s.conn.grpc.Invoke(ctx, ops.SiteMethod, known, &encoded); err != nil {
		err = s.wrapError(ctx, err)
		if statusIn(err).Code() == codes.Unimplemented {
			err = s.member.errorf(Unsupported, "it is not the etcd port of flotilla 0.5 or later: follow an etcd with `flotilla keyspace follow`")
		}
		return nil, err
	}

	site, err := ops.DecodeSite(encoded)
	if err != nil {
		return nil, s.member.errorf(Failed, "its description cannot be read: %w", err)
	}
	return site, nil
}
