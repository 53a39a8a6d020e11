// Package peeraddr remembers the IP addresses of host names for a node, so that the node does not
// depend on DNS alone. It adds two sources of addresses to the node's dnscache.Cache:
//   - A file keeps the cache across restarts. So a cluster can start while its name servers
//     are down.
//   - A node that cannot reach a peer asks another node where that one reaches it. So two nodes
//     that have both moved find each other while their DNS names are out of date, provided that
//     each reaches a third node.
//
// Every address is only a guess. A wrong one does no harm, because the TLS handshake checks who
// answers.
package peeraddr

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/dnscache"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/udpsock"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	// File is the name of the file in the data directory.
	File = "resolved"
	// askInterval is how often a node that cannot reach a peer asks another node for its address.
	// It is also how long it waits for the answer.
	askInterval = time.Second
)

var (
	// fileFormat is the version number of the file's format.
	fileFormat = level.MinServing.Format(File)

	codec = record.Codec{Limits: record.Limits{"addr": 1024}}
	// service is the call between nodes that returns a node's cache entries for the peers that it
	// is connected to.
	service = peerrpc.NewService("flotilla.resolved", peerrpc.Empty, peerrpc.Record[entries](&codec))
)

// entries is the content of File, and the answer of service. Format is fileFormat.
type entries struct {
	Format uint64
	// Of has the entries of Keeper.Book.
	Of []dnscache.Entry
	// Bucket and Aliases have the content of the Keeper's fields of those names. They are only in
	// the file.
	Bucket  []dnscache.Entry `record:",optional"`
	Aliases []string         `record:",optional"`
}

// Keeper maintains the address caches of one node.
type Keeper struct {
	// Book caches the addresses of the peers' host names, and of the node's own.
	Book dnscache.Cache
	// Bucket caches the addresses of the host names that the backup dials.
	Bucket *dnscache.Cache
	// Aliases are the host names by which etcd's clients dial this node and that are known not to
	// select a keyspace, such as that of a load balancer. They are stored in the same file.
	Aliases Aliases

	path string
	// listenNames are the names that the node listens on.
	listenNames []string
	// storeNow wakes storeLoop.
	storeNow chan struct{}
	// self is what Introduce has told the Keeper about its node.
	self Self
	// udpAddr is the address that ListenUDP was given, as the operator has written it.
	udpAddr string
}

// Load returns a Keeper with the addresses that are stored in dir. A file that is missing or
// malformed counts as empty. If ctx comes from another Keeper's WithAddresses, the names in it
// become this Keeper's own names. Load writes nothing. The caller must close the Keeper.
func Load(ctx context.Context, dir string) *Keeper {
	k := &Keeper{
		Bucket:   dnscache.NewBucketCache(),
		path:     filepath.Join(dir, File),
		storeNow: make(chan struct{}, 1),
	}
	var stored entries
	b, err := os.ReadFile(k.path)
	if err == nil && codec.Unmarshal(b, &stored) == nil && stored.Format == fileFormat {
		k.Book.Add(stored.Of)
		k.Bucket.Add(stored.Bucket)
		for _, name := range stored.Aliases {
			k.Aliases.Add(name)
		}
	}

	k.Book.Add(dnscache.EntriesOf(ctx))
	for _, e := range dnscache.EntriesOf(ctx) {
		k.listenNames = append(k.listenNames, e.Name)
	}
	return k
}

// Close ends the look-ups of both caches.
func (k *Keeper) Close() {
	k.Book.Close()
	k.Bucket.Close()
}

// ListenUDP opens a socket of the node at addr. If the host name in addr cannot be looked up, it
// uses the address that the name had last time. If it is the machine's own name and resolves to
// loopback, the socket may listen on all addresses (see ownname.go). Call ListenUDP before Run.
func (k *Keeper) ListenUDP(ctx context.Context, addr string) (net.PacketConn, error) {
	return listenAsMeant(ctx, k, "udp", addr, udpsock.Listen)
}

// ListenTCP is like ListenUDP, for TCP.
func (k *Keeper) ListenTCP(ctx context.Context, addr string) (net.Listener, error) {
	return listenAsMeant(ctx, k, "tcp", addr, net.Listen)
}

// WithAddresses returns a context that carries the names that k has listened on, with their
// addresses. It is for a caller that must listen before the node is opened, and so before the data
// directory is locked. That caller uses a temporary Keeper, and opens the node with this context.
// The node's own Keeper then stores the names (see Load).
func (k *Keeper) WithAddresses(ctx context.Context) context.Context {
	return dnscache.WithEntries(ctx, k.Book.Entries(k.listenNames...))
}

// PeerConnected tells the Keeper that a peer has connected, so that its address is stored
// immediately. It does not block.
func (k *Keeper) PeerConnected() { syncutil.Notify(k.storeNow) }

// Exchange is the means by which a node calls its peers, and serves their calls.
type Exchange interface {
	peerrpc.Server
	peerrpc.Caller
}

// Run does the Keeper's background work until ctx ends. It answers the peers' requests for
// addresses, writes the file whenever its content changes, and asks for the addresses of peers that
// are not connected. peers returns the current status of all peers.
func (k *Keeper) Run(ctx context.Context, via Exchange, peers func() []quictransport.PeerStatus) {
	service.Serve(via, func(context.Context, wire.NodeID, peerrpc.None) (entries, error) {
		connected := slices.DeleteFunc(peers(), func(p quictransport.PeerStatus) bool {
			return !p.Connected
		})
		return entries{Format: fileFormat, Of: k.Book.Entries(namesOf(connected)...)}, nil
	})
	var storing sync.WaitGroup
	defer storing.Wait()
	storing.Go(func() { k.storeLoop(ctx, peers) })
	for ticks.Sleep(ctx, askInterval) == nil {
		// a DNS answer may have changed, or the last write may have failed
		syncutil.Notify(k.storeNow)
		k.askForMissing(ctx, via, peers())
	}
}

func namesOf(peers []quictransport.PeerStatus) (names []string) {
	for _, p := range peers {
		names = append(names, p.Addr)
	}
	return names
}

// sortedEntries returns the cache's entries for names, with sorted addresses. So the file does not
// change when name servers only rotate their answers.
func sortedEntries(b *dnscache.Cache, names []string) []dnscache.Entry {
	known := b.Entries(names...)
	for i := range known {
		known[i].Answer = slices.Sorted(slices.Values(known[i].Answer))
	}
	return known
}

// storeLoop writes the file each time that it is woken, unless the content is unchanged or empty.
func (k *Keeper) storeLoop(ctx context.Context, peers func() []quictransport.PeerStatus) {
	stored, _ := os.ReadFile(k.path) // if it cannot be read, it is written again
	for {
		known := entries{
			fileFormat,
			sortedEntries(&k.Book, append(namesOf(peers()), k.listenNames...)),
			sortedEntries(k.Bucket, k.Bucket.Names()),
			k.Aliases.Sorted(),
		}
		if len(known.Of)+len(known.Bucket)+len(known.Aliases) > 0 {
			b := codec.Marshal(&known)
			// Ignore a failed write. It is tried again, and the host reports a failing disk.
			if !bytes.Equal(b, stored) && fileutil.WriteAtomic(k.path, b) == nil {
				stored = b
			}
		}

		select {
		case <-k.storeNow:
		case <-ctx.Done():
			return
		}
	}
}

// askForMissing asks a random connected peer for the addresses of the peers that this node
// cannot reach.
func (k *Keeper) askForMissing(ctx context.Context, via peerrpc.Caller, peers []quictransport.PeerStatus) {
	var connected []wire.NodeID
	var missing []string
	for _, p := range peers {
		if p.Connected {
			connected = append(connected, p.ID)
		} else if dnscache.IsName(p.Addr) {
			missing = append(missing, p.Addr)
		}
	}
	if len(connected) == 0 || len(missing) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, askInterval)
	defer cancel()
	// Ignore an error: the next round asks again.
	theirs, _ := service.Call(ctx, via, connected[rand.N(len(connected))], peerrpc.None{})
	for _, e := range theirs.Of {
		if slices.Contains(missing, e.Name) {
			k.Book.Hint(e.Name, e.Reached)
		}
	}
}

// WithPeerAddresses returns a context that carries the addresses at which the node self reaches its
// peers. A client that is created with this context begins with those addresses in its cache.
func WithPeerAddresses(ctx context.Context, via peerrpc.Caller, self wire.NodeID) context.Context {
	// Ignore an error: without these addresses, the client looks the names up.
	known, _ := service.Call(ctx, via, self, peerrpc.None{})
	return dnscache.WithEntries(ctx, known.Of)
}
