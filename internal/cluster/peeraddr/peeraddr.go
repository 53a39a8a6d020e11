// Package peeraddr remembers the IP addresses of host names for a node. It keeps the node's
// dnscache.Cache and Aliases in a file, so that they survive a restart, and fills the cache from
// the node's peers.
//
// With the file, a cluster starts while its name servers are dead. With the peers' help, two nodes
// that have both moved find each other while their names are out of date, if each reaches a third.
// Every address is only a guess, which the handshake checks.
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

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/dnscache"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/udpsock"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

const (
	// File is the name of the file in the data directory.
	File = "resolved"
	// askInterval is how often a node that misses a peer asks one other node for it, and how long
	// it waits for the answer.
	askInterval = time.Second
)

var (
	// fileFormat is written at every upgrade level, because older versions ignore the file.
	fileFormat = level.Numbered.Format(File)

	codec = record.Codec{Limits: record.Limits{"addr": 1024}}
	// service returns a node's cache entries for the peers that it is connected to.
	service = peerrpc.NewService("flotilla.resolved", peerrpc.Empty, peerrpc.Record[entries](&codec))
)

// entries is the content of File, and the answer of service.
type entries struct {
	Format uint64
	// Of has entries of Keeper.Book.
	Of []dnscache.Entry
	// Bucket and Aliases are only in the file.
	Bucket  []dnscache.Entry `record:",optional"`
	Aliases []string         `record:",optional"`
}

// Keeper maintains the address caches of one node.
type Keeper struct {
	// Book has the addresses of the peers' names, and of the node's own.
	Book dnscache.Cache
	// Bucket has the names that the backup dials.
	Bucket *dnscache.Cache
	// Aliases are filled by the etcd port.
	Aliases Aliases

	path string
	// own are the names that the node listens on.
	own      []string
	storeNow chan struct{}
	self     Self
	// widened has, for "udp" and "tcp", the host name that a socket was to listen on, if it listens
	// on all addresses instead (see ownname.go).
	widened map[string]string
}

// Load returns a Keeper with the addresses that are stored in dir. A file that is missing or
// malformed counts as empty. If ctx is from WithAddresses, the Keeper takes over those names. Load
// writes nothing. The caller closes the Keeper.
func Load(ctx context.Context, dir string) *Keeper {
	k := &Keeper{
		Bucket:   dnscache.NewBucketCache(),
		path:     filepath.Join(dir, File),
		widened:  map[string]string{},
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
		k.own = append(k.own, e.Name)
	}
	return k
}

// Close ends the look-ups of both caches.
func (k *Keeper) Close() {
	k.Book.Close()
	k.Bucket.Close()
}

// ListenUDP opens a socket of the node. If the name in addr cannot be looked up, it uses the
// address that the name had last time. For a name of loopback, see ownname.go. Call it before Run.
func (k *Keeper) ListenUDP(ctx context.Context, addr string) (net.PacketConn, error) {
	return listenAsMeant(ctx, k, "udp", addr, udpsock.Listen)
}

// ListenTCP is ListenUDP for TCP.
func (k *Keeper) ListenTCP(ctx context.Context, addr string) (net.Listener, error) {
	return listenAsMeant(ctx, k, "tcp", addr, net.Listen)
}

// WithAddresses returns a context for opening the node, which then stores the names that k has
// listened on. It is for a caller that listens before the data directory is locked.
func (k *Keeper) WithAddresses(ctx context.Context) context.Context {
	return dnscache.WithEntries(ctx, k.Book.Entries(k.own...))
}

// PeerConnected tells the Keeper that a peer has connected, so that its address is stored
// immediately. It does not block.
func (k *Keeper) PeerConnected() { syncutil.Notify(k.storeNow) }

// Exchange carries the calls of a node.
type Exchange interface {
	peerrpc.Server
	peerrpc.Caller
}

// Run stores the cache when it changes, and asks for the peers that are missing, until ctx ends.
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
		syncutil.Notify(k.storeNow) // an answer may have changed, or the last write may have failed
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

func (k *Keeper) storeLoop(ctx context.Context, peers func() []quictransport.PeerStatus) {
	stored, _ := os.ReadFile(k.path) // if it cannot be read, it is written again
	for {
		known := entries{
			fileFormat,
			sortedEntries(&k.Book, append(namesOf(peers()), k.own...)),
			sortedEntries(k.Bucket, k.Bucket.Names()),
			k.Aliases.sorted(),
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

// WithPeerAddresses returns a context with which a new client starts out knowing where the node
// self reaches its peers.
func WithPeerAddresses(ctx context.Context, via peerrpc.Caller, self wire.NodeID) context.Context {
	// Ignore an error: without these addresses, the client looks the names up.
	known, _ := service.Call(ctx, via, self, peerrpc.None{})
	return dnscache.WithEntries(ctx, known.Of)
}

// Pass is the released name of WithAddresses, which programs reach through Host.Names.
func (k *Keeper) Pass(ctx context.Context) context.Context { return k.WithAddresses(ctx) }

// Met is the released name of PeerConnected.
func (k *Keeper) Met() { k.PeerConnected() }
