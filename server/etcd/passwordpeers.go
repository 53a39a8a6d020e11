package etcd

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/crypto/bcrypt"

	"flotilla"
	"flotilla/internal/format/record"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
)

// Checking a password against its bcrypt hash is slow. So s.passwordChecks lets logins with the
// same user and password share one check, but only within a node. After a cold start the clients of
// one user log in at all nodes, and each node would hash the same password.
//
// So a node that is already busy with a check sends further ones to another node. That node is
// chosen by the user's name, so all nodes choose the same one, and their checks can be shared
// there. No login depends on that node: if it fails or is silent, the password is hashed here.

const (
	// maxRemoteChecks bounds the checks that wait for other nodes. It is a quarter of the calls
	// that may be open to one peer, which leaves the rest to other work.
	maxRemoteChecks = peerrpc.PerPeer / 4
	// maxPasswordBytes is how much of a password bcrypt reads. Longer ones are not passed on.
	maxPasswordBytes = 72
)

var (
	callCodec record.Codec
	// passwordService is the call with which a node asks another whether a password is right. An
	// empty request serves as a liveness probe: only the arrival of the answer matters.
	passwordService = peerrpc.NewService(
		"etcd.password",
		peerrpc.Record[passwordRequest](&callCodec),
		peerrpc.Record[bool](&callCodec),
	)
)

// verify reports whether the password of a login at this node is right. If s.passwordChecks has a
// check of the same user and password, the login shares it. Otherwise s.passwordChecks runs the
// checkPlan that is chosen here, which hashes the password either at this node or at another.
func (s *Server) verify(ctx context.Context, q passwordRequest) (bool, error) {
	plan := checkPlan{compare: s.compareHere(q)}
	// Ask another node only if this node has a check pending already. With maxRemoteChecks or more
	// pending, hash here, so that the calls to a peer stay bounded. A password that is too long is
	// never sent. The candidates (Reached) are this node and the peers that it is connected to.
	if n := s.passwordChecks.pending(); n > 0 && n < maxRemoteChecks && len(q.Password) <= maxPasswordBytes {
		if node := q.checker(s.host.Reached()); node != s.host.NodeID() {
			plan = checkPlan{compare: s.compareAt(node, q), remote: true}
		}
	}
	return s.passwordChecks.verify(ctx, q, plan)
}

// checker chooses the node that checks the passwords of q's user. It uses rendezvous hashing: the
// node with the highest hash of node and user wins. So two nodes that reach different sets of peers
// still agree on most users.
func (q passwordRequest) checker(nodes []flotilla.NodeID) flotilla.NodeID {
	rank := func(node flotilla.NodeID) []byte {
		sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %x", node, q.Group, q.Name))
		return sum[:]
	}
	return slices.MaxFunc(nodes, func(a, b flotilla.NodeID) int {
		return bytes.Compare(rank(a), rank(b))
	})
}

// compareHere returns a function that hashes the password at this node. Hashing takes much CPU, so
// the function first waits for its turn in the keyspace's queue in s.passwords.
func (s *Server) compareHere(q passwordRequest) comparer {
	return func(ctx context.Context) (matches bool, err error) {
		defer s.guard.Recover(q.Group, "a login", &err)
		queue, err := s.passwords.join(q.queue())
		if err != nil {
			return false, err
		}
		defer queue.leave()
		if !queue.run(ctx, func() { matches = s.compareHash(q.Hash, q.Password) == nil }) {
			return false, ctx.Err()
		}
		return matches, nil
	}
}

// compareAt returns a function that asks the given node to check the password. If that call fails,
// the function checks the password at this node.
func (s *Server) compareAt(node flotilla.NodeID, q passwordRequest) comparer {
	return func(ctx context.Context) (_ bool, err error) {
		defer s.guard.Recover(q.Group, "a login", &err)
		if matches, err := s.callWhileAlive(ctx, node, q); err == nil {
			return matches, nil
		}
		fallback := s.compareHere(q)
		return fallback(ctx)
	}
}

// callWhileAlive sends q to a node, and waits for its answer. That node's queue may be long, so
// there is no timeout. The wait is given up when the node stops answering liveness probes.
func (s *Server) callWhileAlive(ctx context.Context, node flotilla.NodeID, q passwordRequest) (bool, error) {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	probing.Go(func() {
		for syncutil.Sleep(ctx, s.cfg.ElectionTimeout) == nil {
			probe, cancel := context.WithTimeout(ctx, 2*s.cfg.ElectionTimeout)
			_, err := passwordService.Call(probe, s.host, node, passwordRequest{})
			cancel()
			if err != nil {
				abort()
			}
		}
	})
	return passwordService.Call(ctx, s.host, node, q)
}

// servePassword answers another node's call of passwordService. It never passes the check on to a
// third node.
func (s *Server) servePassword(ctx context.Context, _ flotilla.NodeID, q passwordRequest) (bool, error) {
	// Answer "no" without hashing if the hash is invalid or too costly to check. A liveness probe
	// has no hash, so it gets this answer too.
	if cost, err := bcrypt.Cost(q.Hash); err != nil || cost > maxBcryptCost {
		return false, nil
	}
	return s.passwordChecks.verify(ctx, q, checkPlan{compare: s.compareHere(q), forPeer: true})
}
