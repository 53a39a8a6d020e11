package steward

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// joinBackoff is how long a Joiner pauses after a round in which no member has accepted its
// request.
const joinBackoff = 500 * time.Millisecond

// Joiner is a node that asks the members of a cluster to admit it. If it has no certificate, it
// first calls Certify, which trades a join token for one. It then calls Enter. A member admits it
// by adding it to group 0, and replies with the catalog and the place where the node's log of group
// 0 begins (Start). Both calls ask the members in turn until one succeeds (try).
type Joiner struct {
	Node       wire.NodeID
	Cluster    string
	Generation wire.Generation
	// Addr is the address that other nodes will dial. Version is the program's version.
	Addr, Version string
	// EtcdAddr is the URL that etcd's clients will dial, or empty. Certify asks for a certificate
	// that also covers the host of this URL.
	EtcdAddr string
	// Keyspaces says that the program hosts keyspaces.
	Keyspaces bool
	// Members are the addresses to ask, in turn; the node's own may be among them.
	Members []string
	// Conn is the socket that the node will serve on. Requests are sent from it. The caller
	// closes it.
	Conn net.PacketConn
	// Ask sends one request and returns the reply. A refusal is a *wire.Error; any other error is
	// the network's.
	Ask func(ctx context.Context, addr string, request []byte) ([]byte, error)
	// Tell is called with the error of a failed attempt, unless the previous attempt at that
	// address had the same error. May be nil.
	Tell func(addr string, err error)
}

// join asks the members to admit the node, until one does, the refusal is final, or ctx ends.
func (j *Joiner) join(ctx context.Context) (start Start, err error) {
	q := admitRequest{Node: j.Node, Generation: j.Generation, Addr: j.Addr, Version: j.Version, Keyspaces: j.Keyspaces}
	request := q.append(nil)
	err = j.try(ctx, func(addr string) error {
		reply, err := j.Ask(ctx, addr, request)
		if err == nil {
			start, err = ReadWelcome(reply, j.Node, j.Generation)
		}
		return err
	})
	if err != nil {
		return Start{}, fmt.Errorf("join cluster %s as node %d: %w", j.Cluster, j.Node, err)
	}

	if name := start.Identity.ClusterName; name != j.Cluster {
		return Start{}, fmt.Errorf("join cluster %s as node %d: the member is of cluster %s", j.Cluster, j.Node, name)
	}
	return start, nil
}

// Start is the data that a Joiner writes to its empty data directory: its identity, the catalog,
// and the position at which its log of group 0 begins (Base).
type Start struct {
	Identity catalog.Identity
	View     *catalog.View
	Base     Base
}

// ReadWelcome decodes and checks the reply with which a member has admitted node id. The member
// builds that reply with Welcome.
func ReadWelcome(reply []byte, id wire.NodeID, generation wire.Generation) (Start, error) {
	a, err := readAdmitReply(reply)
	if err != nil {
		return Start{}, err
	}
	if !a.isValid(id) {
		return Start{}, errors.New("the member's answer is invalid")
	}
	identity := catalog.Identity{
		ClusterID:   a.ClusterID,
		ClusterName: a.Cluster,
		NodeID:      id,
		Generation:  generation,
	}
	return Start{Identity: identity, View: &a.View, Base: a.Base}, nil
}

// isValid reports whether the reply is consistent and has node as a member of group 0. Base says
// where the node's log of group 0 is to begin, which must be exactly where the catalog in View
// ends. The membership in Base must not be newer than that position, nor in the middle of a change
// (Joint).
func (a *admitReply) isValid(node wire.NodeID) bool {
	b := &a.Base
	return b.Index == a.View.Applied &&
		b.Index > 0 &&
		b.Term > 0 &&
		b.Members.Index <= b.Index &&
		b.Members.Contains(node) &&
		!b.Members.Joint()
}

// certify asks for a certificate. secret is from the join token, and csr is the signing request for
// a key that only this node has.
func (j *Joiner) certify(ctx context.Context, secret, csr []byte) (c certifyReply, err error) {
	q := certifyRequest{Node: j.Node, Secret: secret, CSR: csr}
	request := q.append(nil)
	err = j.try(ctx, func(addr string) error {
		reply, err := j.Ask(ctx, addr, request)
		if err != nil {
			return err
		}
		return codec.Unmarshal(reply, &c, joinVersion)
	})
	if err != nil {
		return c, fmt.Errorf("ask for a certificate of node %d: %w", j.Node, err)
	}
	return c, nil
}

// try calls ask for each member in turn, round after round, until one call succeeds. A member's
// refusal is either final or temporary. try gives up after a round that had a final refusal and no
// temporary one. It does not give up at the first final refusal, because another member may hold
// the CA's key, or know a token that was just created.
func (j *Joiner) try(ctx context.Context, ask func(addr string) error) error {
	var mostTelling error           // the error to return if the node gives up
	reported := map[string]string{} // by address, the last error that was passed to j.Tell
	for {
		var final error
		mayRetry := false // some member may admit the node later
		for _, addr := range j.Members {
			if addr == j.Addr {
				continue // that is this node
			}
			err := ask(addr)
			if err == nil {
				return nil
			}
			// A call that was interrupted by the end of ctx explains nothing.
			if ctx.Err() == nil {
				mostTelling = moreTelling(mostTelling, err)
			}
			if j.Tell != nil && ctx.Err() == nil && reported[addr] != err.Error() {
				reported[addr] = err.Error()
				j.Tell(addr, err)
			}

			if wire.CodeOf(err) == 0 {
				continue // silence is neither kind of refusal
			}
			if wire.IsTransient(err) {
				mayRetry = true
			} else {
				final = err
			}
		}

		if final != nil && !mayRetry {
			return final
		}
		if err := syncutil.Sleep(ctx, joinBackoff); err != nil {
			return errors.Join(err, mostTelling)
		}
	}
}

// moreTelling returns the one of two errors that explains more. That is the later one, unless only
// the earlier one has a code: a member's answer explains more than another member's silence.
func moreTelling(earlier, later error) error {
	if wire.CodeOf(earlier) != 0 && wire.CodeOf(later) == 0 {
		return earlier
	}
	return later
}

// checkDialable returns an error if other nodes cannot dial addr, for example because it has no
// port or a wildcard host. It also refuses an address that is too long or has unprintable
// characters, which would garble terminals and logs.
func checkDialable(addr string) error {
	host, portText, err := net.SplitHostPort(addr)
	ip, _ := netip.ParseAddr(host)
	port, errPort := strconv.ParseUint(portText, 10, 16)
	if err != nil ||
		host == "" ||
		errPort != nil ||
		port == 0 ||
		ip.IsUnspecified() ||
		len(addr) > maxText ||
		!catalog.Visible(addr) {
		return &wire.Error{
			Code: wire.CodeBadRequest,
			Detail: fmt.Sprintf("other nodes cannot connect to %q: give the HOST:PORT that the node will advertise",
				addr),
		}
	}
	return nil
}
