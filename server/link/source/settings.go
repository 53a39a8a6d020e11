package source

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// Before a keyspace takes over, the operator should learn whether the source allows its clients
// more than the keyspace will, such as larger requests. But no call of etcd's API returns its
// flags.
//
// So this file finds out the flags that limit what a client may do, mostly by sending requests that
// exceed them. Those requests are also malformed on purpose: they lack a key. A member checks the
// limit first and the key second, so its error shows whether the request was within the limit.
// Either way it reads no key, and nothing enters its log.
//
// Each method does its work in a function that it passes to doValue. doValue chooses a member, and
// calls the function with a session, which is a connection to that member.

const (
	// MaxRequestBytes and MaxTxnOps are the highest limits that RequestBytes and TxnOps find out
	// exactly. No keyspace can be set to allow more.
	MaxRequestBytes = 4 << 20
	MaxTxnOps       = 1 << 16
	// NoQuota is the Space.Quota of an etcd that runs without a quota.
	NoQuota = math.MaxInt64

	// messageOverhead is the amount by which the limit on a gRPC message exceeds the limit on a
	// request. It is the same in etcd and in flotilla.
	messageOverhead = 512 << 10
	// maxPageBytes bounds how much of an HTTP response is read. The metrics of etcd take about a
	// tenth of it.
	maxPageBytes = 2 << 20
	// quotaMetric begins the line of etcd's metrics that has the quota.
	quotaMetric = "etcd_server_quota_backend_bytes "
)

// oversizedRange returns an encoded RangeRequest without a key, which is larger than any message
// that a keyspace accepts. It is built only once.
var oversizedRange = sync.OnceValue(func() []byte {
	return mvccwire.AppendBytes(nil, etcdfield.RangeRequestRangeEnd, make([]byte, MaxRequestBytes+messageOverhead))
})

// RequestBytes returns the size of the largest request that a member accepts. If that is above
// MaxRequestBytes, it returns MaxRequestBytes+1.
//
// It sends an oversized request. gRPC refuses a message as soon as it has read the length in its
// header, and the error names the limit. So usually only the beginning of the request is sent.
func (c *Client) RequestBytes(ctx context.Context) (int64, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (int64, error) {
		ctx, cancel := context.WithTimeout(s.outgoing(ctx), lastTimeout)
		defer cancel()
		conn := s.conn
		// If the source is a real etcd, use a separate connection. etcd may read the whole request,
		// and other requests to the source must not wait behind that.
		if !conn.isFlotilla {
			own, err := s.member.dial(ctx, conn.secrets)
			if err != nil {
				return 0, err
			}
			defer own.close()
			conn = own
		}

		err := conn.grpc.Invoke(ctx, pb.KV_Range_FullMethodName, oversizedRange(), new(pb.RangeResponse))
		// The member has got as far as the missing key, so it has accepted the size.
		if err == nil || errors.Is(err, rpctypes.ErrGRPCEmptyKey) {
			return MaxRequestBytes + 1, nil
		}

		err = s.wrapError(ctx, err)
		// Take the limit from gRPC's error, which ends with "(SIZE vs. LIMIT)".
		var size, limit int64
		if n, _ := fmt.Sscanf(statusIn(err).Message(), tooLargePrefix+" (%d vs. %d)", &size, &limit); n == 2 {
			return limit - messageOverhead, nil
		}
		return 0, err
	})
}

// TxnOps returns how many operations a member allows in a transaction. It searches for the limit
// with transactions of different sizes. The caller does not care about limits below floor, so
// TxnOps returns floor for those, after a single request. If the limit is above MaxTxnOps, it
// returns MaxTxnOps+1.
//
// Old versions of etcd answer any transaction with the alarm NOSPACE if their database has outgrown
// its quota, so the caller must rule that out.
func (c *Client) TxnOps(ctx context.Context, floor int64) (int64, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (int64, error) {
		return s.searchTxnOps(ctx, floor)
	})
}

// searchTxnOps is TxnOps at one member. The first try has floor+1 operations. The number then
// doubles until a try fails, and from there the search bisects. With a floor of 128 and a limit of
// 300, it tries 129, 258, 516, 387, 322 and so on.
func (s *session) searchTxnOps(ctx context.Context, floor int64) (int64, error) {
	// allowed is the highest count that is known or assumed to pass. refused is the lowest that is
	// known to fail, and begins high enough for the search to end at MaxTxnOps+1.
	allowed := min(floor, MaxTxnOps)
	refused := int64(MaxTxnOps + 2)
	n := allowed + 1
	for n > allowed {
		// Send a transaction of n empty comparisons. The member counts them before it refuses their
		// empty keys.
		request := &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{{}}, int(n))}
		err := s.call(ctx, pb.KV_Txn_FullMethodName, request, new(pb.TxnResponse))
		switch {
		case errors.Is(err, rpctypes.ErrGRPCTooManyOps):
			refused = n
		case err == nil, errors.Is(err, rpctypes.ErrGRPCEmptyKey):
			allowed = n
		default:
			return 0, err
		}
		doubled := 2 * allowed
		halfway := (allowed + refused) / 2
		n = min(doubled, halfway)
	}
	return allowed, nil
}

// Space is the size of a member's database and its quota, in bytes. Quota is 0 if it is not known.
type Space struct{ Size, Quota int64 }

// Space returns the size and the quota of a member's database, from its status. etcd before 3.6
// shows its quota only in its metrics. If it serves those at another port, the quota stays unknown.
func (c *Client) Space(ctx context.Context) (Space, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (Space, error) {
		status, err := s.status(ctx)
		if err != nil {
			return Space{}, err
		}
		space := Space{Size: status.DbSize, Quota: status.DbSizeQuota}
		if space.Quota == 0 {
			_, metrics, _ := s.get(ctx, "/metrics")
			space.Quota = quotaIn(metrics)
		}
		if space.Quota < 0 {
			space.Quota = NoQuota
		}
		return space, nil
	})
}

// quotaIn returns the quota in a page of etcd's metrics, or 0 if it has none.
func quotaIn(metrics []byte) int64 {
	for line := range bytes.Lines(metrics) {
		if value, found := bytes.CutPrefix(line, []byte(quotaMetric)); found {
			quota, _ := strconv.ParseFloat(strings.TrimSpace(string(value)), 64)
			// The cap keeps the conversion from overflowing.
			return int64(min(quota, 1<<62))
		}
	}
	return 0
}

// V2 says whether a member serves the old API v2, which etcd 3.4 and 3.5 can still do, and whether
// it has keys there.
type V2 uint8

// The values of V2.
const (
	V2Off V2 = iota
	V2On     // API v2 is on, but has no keys or does not show them
	V2HasKeys
)

// V2 finds out the state of API v2 at a member, by listing its top directory.
func (c *Client) V2(ctx context.Context) (V2, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (V2, error) {
		switch code, page, err := s.get(ctx, "/v2/keys/"); {
		case err != nil:
			return V2Off, err
		case code == http.StatusNotFound:
			return V2Off, nil
		case code == http.StatusOK && bytes.Contains(page, []byte(`"nodes":[{`)):
			return V2HasKeys, nil
		case code == http.StatusOK, code == http.StatusUnauthorized:
			return V2On, nil
		default:
			return V2Off, s.member.errorf(Failed, "it answers /v2/keys/ with the status %d", code)
		}
	})
}

// get fetches a page by HTTP from the member's client port, on a connection of its own. It follows
// no redirect. A failure does not mark the member as unhealthy, because a healthy etcd may serve
// HTTP only at another port.
func (s *session) get(ctx context.Context, path string) (code int, page []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	code, page, err := s.fetch(ctx, path)
	if err != nil {
		return 0, nil, s.member.errorf(Failed, "it does not serve %s: %w", path, err)
	}
	return code, page, nil
}

func (s *session) fetch(ctx context.Context, path string) (code int, page []byte, _ error) {
	u := s.member.url
	tcp, err := s.member.cluster.cfg.Dial(ctx, u.Host)
	if err != nil {
		return 0, nil, err
	}
	defer tcp.Close()
	defer context.AfterFunc(ctx, func() { _ = tcp.Close() })()

	conn := tcp
	if u.Scheme == "https" {
		conn = tls.Client(tcp, s.conn.secrets.tlsConfig(cmp.Or(s.conn.secrets.serverName, u.Hostname()), "http/1.1"))
	}

	_, err = fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", path, u.Host)
	if err != nil {
		return 0, nil, err
	}

	limited := &io.LimitedReader{R: conn, N: maxPageBytes}
	response, err := http.ReadResponse(bufio.NewReader(limited), nil)
	if err != nil {
		// Do not return err, because it would quote arbitrary bytes from the server.
		return 0, nil, errors.New("the response is not HTTP/1.1")
	}
	defer response.Body.Close()

	page, err = io.ReadAll(response.Body)
	if limited.N == 0 {
		err = nil // the page was cut at maxPageBytes, so use its beginning
	}
	return response.StatusCode, page, err
}
