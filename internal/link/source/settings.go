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
	"flotilla/mvcc/mvccwire"
)

// The source is the etcd cluster that a keyspace follows, and a member is one of its nodes. Before
// the keyspace takes over, the operator should learn whether the source allows its clients more
// than the keyspace will. But no call of etcd's API returns its flags.
//
// So this file finds out the flags that limit what a client may do, mostly by sending requests that
// exceed them. Those requests are also malformed on purpose: they lack a key. A member checks the
// limit first and the key second, so its error shows whether the request was within the limit.
// Either way it reads no key, and nothing enters its log.
//
// Each method runs in doValue, which chooses a member and passes a session with it.

const (
	// MaxRequestBytes and MaxTxnOps are the highest limits that RequestBytes and TxnOps report. No
	// keyspace can allow more.
	MaxRequestBytes = 4 << 20
	MaxTxnOps       = 1 << 16
	// NoQuota is the quota of an etcd that has switched it off.
	NoQuota = math.MaxInt64

	// messageOverhead is the difference between two limits, in etcd and in flotilla alike. The
	// limit on a gRPC message is the limit on a request plus messageOverhead.
	messageOverhead = 512 << 10
	// maxPageBytes bounds what is read of a page of HTTP. The metrics of etcd take about a tenth
	// of it.
	maxPageBytes = 2 << 20
	// quotaMetric begins the line of those metrics that has the quota.
	quotaMetric = "etcd_server_quota_backend_bytes "
)

// oversizedRange is a RangeRequest without a key, and larger than any message that a keyspace
// takes. All links share it.
var oversizedRange = sync.OnceValue(func() []byte {
	return mvccwire.AppendBytes(nil, etcdfield.RangeRequestRangeEnd, make([]byte, MaxRequestBytes+messageOverhead))
})

// RequestBytes returns the size of the largest request that a member takes, or MaxRequestBytes+1
// for any above that.
//
// It sends an oversized request. gRPC refuses a message as soon as it has read the length in its
// header, and the error names the limit. So usually only the beginning of the request is sent.
func (c *Client) RequestBytes(ctx context.Context) (int64, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (int64, error) {
		ctx, cancel := context.WithTimeout(s.outgoing(ctx), lastTimeout)
		defer cancel()
		conn := s.conn
		// Use a separate connection for etcd. It may read the whole request, and the link's other
		// requests must not wait behind that.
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

// TxnOps returns how many operations a member allows in a transaction. It returns floor if the
// limit is lower, and MaxTxnOps+1 if it is above MaxTxnOps. It searches for the limit with
// transactions of different sizes. If the member allows no more than floor, one request is enough.
//
// Old versions of etcd answer any transaction with the alarm NOSPACE if their database has outgrown
// its quota, so the caller must rule that out.
func (c *Client) TxnOps(ctx context.Context, floor int64) (int64, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (int64, error) {
		// allowed is the highest count that is known or assumed to pass, and refused the lowest
		// that is known to fail. refused begins at MaxTxnOps+2, so that the search can end at
		// MaxTxnOps+1. The first try is floor+1. Then n doubles until a try fails, and from there
		// the search bisects. With a floor of 128 and a limit of 300, it tries 129, 258, 516, 387,
		// 322 and so on.
		allowed := min(floor, MaxTxnOps)
		refused := int64(MaxTxnOps + 2)
		for n := allowed + 1; n > allowed; n = min(2*allowed, (allowed+refused)/2) {
			// Send a transaction of n empty comparisons. The member counts them before it refuses
			// their empty keys.
			request := &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{{}}, int(n))}
			switch err := s.call(ctx, pb.KV_Txn_FullMethodName, request, new(pb.TxnResponse)); {
			case errors.Is(err, rpctypes.ErrGRPCTooManyOps):
				refused = n
			case err == nil, errors.Is(err, rpctypes.ErrGRPCEmptyKey):
				allowed = n
			default:
				return 0, err
			}
		}
		return allowed, nil
	})
}

// Space is the size of a member's database and its quota, in bytes. Quota is 0 if it is not known.
type Space struct{ Size, Quota int64 }

// Space asks a member for its status. etcd before 3.6 shows its quota only in its metrics, which it
// may serve at another port.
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

// V2 says what etcd 3.4 or 3.5 does with API v2.
type V2 uint8

// The states of API v2.
const (
	V2Off V2 = iota
	V2On     // it has no keys, or does not show them
	V2HasKeys
)

// V2 lists the top directory of API v2 at a member.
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

// get fetches a page from the member's client port, on a connection of its own, and follows no
// redirect. A failure does not mark the member as unhealthy, because etcd can serve HTTP at
// another port.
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
		// Drop the error, which would quote the server's bytes.
		return 0, nil, errors.New("the response is not HTTP/1.1")
	}
	defer response.Body.Close()

	page, err = io.ReadAll(response.Body)
	if limited.N == 0 {
		err = nil // the page was cut at maxPageBytes, so use its beginning
	}
	return response.StatusCode, page, err
}
