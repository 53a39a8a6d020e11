package etcd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"flotilla/internal/sys/runtimeutil"
	"flotilla/quictransport/pki"
	"flotilla/server/audit"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
)

// DefaultKeyspace is the keyspace of a client that names none.
const DefaultKeyspace = "default"

// DefaultProgressInterval is the default of Config.ProgressInterval, the same as in etcd.
const DefaultProgressInterval = 10 * time.Minute

// DefaultSlowRequest is the default of Config.SlowRequest. etcd warns of slow requests at the same
// threshold.
const DefaultSlowRequest = 100 * time.Millisecond

// Config configures a Server. With the zero value, the server uses TLS and DefaultLimits.
//
// By default a client needs a certificate. Passwords and UnsafePlain also admit clients without
// one. Such a client can reach only two kinds of keyspace: those that have Auth (etcd's users and
// passwords) switched on, and those that an operator has marked as open.
type Config struct {
	// Plain turns TLS off, and lets every process on the machine reach every keyspace. The listener
	// must be on a loopback address.
	Plain bool
	// UnsafePlain serves without TLS on any listener. Keys, passwords and tokens cross the network
	// in the clear. Its callers count as having no certificate, so they reach only keyspaces that
	// have Auth on or are marked as open.
	UnsafePlain bool
	// Passwords lets clients connect over TLS without a certificate. They too reach only keyspaces
	// that have Auth on or are marked as open.
	Passwords bool
	// Certificate, if set, is presented to clients in place of the node's own certificate. The
	// exception is a client that dials a host name which only the node's certificate covers.
	Certificate *pki.ServerCertificate
	// CertificateDir, if set, is a directory with server certificates for individual keyspaces, as
	// KEYSPACE.crt and KEYSPACE.key. A client that dials a host name in one of these certificates
	// is presented with that certificate, and reaches that keyspace.
	CertificateDir string
	// Limits bound what clients may ask for.
	Limits Limits
	// ElectionTimeout is the Raft election timeout of the flotilla.Host, by default one second. The
	// server derives from it how long to wait for a leader, and for the result of a request.
	ElectionTimeout time.Duration
	// ProgressInterval is the time between the progress notifications that an idle watch gets if it
	// has asked for them, by default DefaultProgressInterval. As in etcd, it is at least 100 ms.
	ProgressInterval time.Duration
	// Wrote, if set, is called with the start time and the error of each proposal. It can be set to
	// the method server.Server.Wrote. It must not block.
	Wrote func(began time.Time, err error)
	// Read, if set, is called with the duration of each read of keys. Refused, if set, is called
	// with the name of a limit each time that a keyspace's client is refused because of that limit.
	// They can be set to the methods of server.Server with the same names. They must not block.
	Read    func(took time.Duration)
	Refused func(limit string)
	// OverdueElsewhere, if set, returns the number of client certificates that are due for renewal
	// at the node's other ports, for the metrics. It can be set to
	// server.Server.OverdueCertificates.
	OverdueElsewhere func() int
	// Logger logs slow requests, refused connections, and clients whose access is set up wrongly.
	// If it is nil, nothing is logged.
	Logger *slog.Logger
	// Audit, if set, records logins, changes of users, snapshots, refusals, and the writes of
	// keyspaces that ask for it.
	Audit *audit.Log
	// CutOffAfter is how long the node serves without contact with the cluster, as in
	// server.Config.
	CutOffAfter time.Duration
	// SlowRequest is the minimum duration of a request that is recorded and logged as slow, by
	// default DefaultSlowRequest.
	SlowRequest time.Duration
	// LogNoKeys, if set, omits the keys when a slow request is logged.
	LogNoKeys bool
	// Links forwards the requests of keyspaces that follow a source to that source. The flotilla
	// program sets it. If it is nil, such requests are refused.
	Links *link.Manager
}

// Limits bound what one node does for its clients. Each field is a maximum, and a zero field takes
// its value from DefaultLimits.
//
// Connections, Calls and Bytes limit all keyspaces together. The second half of Calls and of Bytes
// is reserved for keyspaces that use little, so that busy keyspaces cannot shut them out.
//
// The fields that begin with Keyspace limit each keyspace separately. All clients of a keyspace
// share them, so a tenant gains nothing from more connections or certificates. One connection may
// use half of KeyspaceRequests, KeyspaceStreams and KeyspaceBytes.
type Limits struct {
	// RequestBytes limits the size of one request. It may be at most MaxRequestBytes. A keyspace's
	// setting max-request-bytes overrides it.
	RequestBytes int
	// TxnOps limits the comparisons of a transaction, and the operations in each of its branches.
	// A keyspace's setting max-txn-ops overrides it.
	TxnOps int
	// Connections limits the connections of all clients. If it exceeds three eighths of the
	// process's limit on open files, it is lowered to that, and KeyspaceConnections to at most half
	// as much. With 1,024 files, for example, they become 384 and 192. Beyond this limit, a
	// quarter as many again are admitted for keyspaces that have few.
	Connections int
	// Calls limits the requests in progress. The same limit applies separately to streams.
	Calls int
	// Bytes limits the total size of the requests in progress. The same limit applies separately to
	// the responses that clients have yet to read.
	Bytes int
	// KeyspaceConnections limits the connections of one keyspace. It counts those with a
	// certificate for the keyspace, and those that the keyspace has admitted without one.
	KeyspaceConnections int
	// KeyspaceRequests limits one keyspace's requests in progress.
	KeyspaceRequests int
	// KeyspaceStreams limits one keyspace's streams, together with its calls that wait for a lock
	// or to win an election.
	KeyspaceStreams int
	// KeyspaceWatches limits one keyspace's watches. Each KiB of a watch's keys counts as one
	// more watch.
	KeyspaceWatches int
	// KeyspaceBytes limits the total size of one keyspace's requests in progress. It also limits
	// the responses that its clients have yet to read.
	KeyspaceBytes int
	// KeyspaceWrites limits how many of one keyspace's puts, deletes and writing transactions this
	// node proposes at a time. Further ones wait in order. That caps the rate of every keyspace:
	// with 10, and commits that take 5 ms, it is 2,000 writes a second through this node. By
	// default a keyspace is throttled only while it competes with others for the processors.
	KeyspaceWrites int
}

// MaxRequestBytes is the size of the largest request that fits into a keyspace's log.
const MaxRequestBytes = keyspaces.MaxRequestBytes

// DefaultLimits returns the limits that a zero Config has. RequestBytes and TxnOps have the same
// defaults as in etcd.
func DefaultLimits() Limits {
	request := keyspaces.DefaultRequestLimits()
	return Limits{
		RequestBytes:        int(request.Bytes),
		TxnOps:              int(request.TxnOps),
		Connections:         32768,
		Calls:               1 << 18,
		Bytes:               1 << 30,
		KeyspaceConnections: 2048,
		KeyspaceRequests:    8192,
		KeyspaceStreams:     8192,
		KeyspaceWatches:     65536,
		KeyspaceBytes:       256 << 20,
	}
}

// complete fills in the defaults and checks the result.
func (c *Config) complete() error {
	limits, defaults := &c.Limits, DefaultLimits()
	for limit, standard := range map[*int]int{
		&limits.RequestBytes:        defaults.RequestBytes,
		&limits.TxnOps:              defaults.TxnOps,
		&limits.Connections:         defaults.Connections,
		&limits.KeyspaceConnections: defaults.KeyspaceConnections,
		&limits.KeyspaceRequests:    defaults.KeyspaceRequests,
		&limits.KeyspaceStreams:     defaults.KeyspaceStreams,
		&limits.KeyspaceBytes:       defaults.KeyspaceBytes,
		&limits.KeyspaceWatches:     defaults.KeyspaceWatches,
		&limits.KeyspaceWrites:      defaults.KeyspaceWrites,
		&limits.Calls:               defaults.Calls,
		&limits.Bytes:               defaults.Bytes,
	} {
		*limit = cmp.Or(*limit, standard)
		if *limit < 0 {
			return errors.New("etcd: a limit is negative")
		}
	}

	if upperBound := limits.largestRequest(); limits.RequestBytes > upperBound {
		return fmt.Errorf("etcd: RequestBytes is %d, but MaxRequestBytes, KeyspaceBytes and Bytes allow %d",
			limits.RequestBytes, upperBound)
	}

	c.Plain = c.Plain || c.UnsafePlain
	if c.Plain && (c.Certificate != nil || c.CertificateDir != "") {
		return errors.New("etcd: a Certificate needs TLS")
	}

	limits.fitFiles(runtimeutil.OpenFiles())
	if c.ElectionTimeout <= 0 {
		c.ElectionTimeout = time.Second
	}
	if c.SlowRequest <= 0 {
		c.SlowRequest = DefaultSlowRequest
	}
	c.ProgressInterval = max(cmp.Or(c.ProgressInterval, DefaultProgressInterval), 100*time.Millisecond)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return nil
}

// fitFiles lowers the limits on connections for a process that may open the given number of files.
// Connections get three eighths of the files. Elsewhere, handshakes and the reserve for small
// keyspaces share one eighth, and anonymous connections get a sixteenth. The rest is for the
// keyspaces' files, the log, snapshots and health checks.
func (l *Limits) fitFiles(files int) {
	if upperBound := max(files/8*3, 2); l.Connections > upperBound {
		l.Connections = upperBound
		l.KeyspaceConnections = min(l.KeyspaceConnections, upperBound/2)
	}
}

// requestTimeout bounds one proposal or query: time for a slow disk and two elections, as in etcd.
func (c *Config) requestTimeout() time.Duration { return 5*time.Second + 2*c.ElectionTimeout }

// leaderWait returns how long a keyspace may be without a leader before the server reports that to
// the clients that require a leader.
func (c *Config) leaderWait() time.Duration { return 3 * c.ElectionTimeout }
