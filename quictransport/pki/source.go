package pki

import (
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// Source holds the current credentials and can reload them. A reload affects new TLS handshakes,
// not established connections. Safe for concurrent use.
type Source struct {
	current atomic.Pointer[Credentials]
	reload  func() (*Credentials, error)
	mu      sync.Mutex // serializes Reload
}

// NewSource returns a source of fixed credentials, for tests and clusters in one process. Swap
// replaces them.
func NewSource(c *Credentials) *Source {
	s := &Source{}
	s.reload = func() (*Credentials, error) { return s.Current(), nil }
	s.current.Store(c)
	return s
}

// OpenNode loads a node's directory and returns a source that can reload it.
func OpenNode(dir, cluster string, id wire.NodeID) (*Source, error) {
	return open(dir, NodeName(cluster, id))
}

// OpenClient loads a client's directory and returns a source that can reload it.
func OpenClient(dir, cluster string) (*Source, error) {
	return open(dir, ClientName(cluster))
}

// open loads dir. Reloads read the same directory, also after the working directory has changed.
func open(dir string, want Name) (*Source, error) {
	c, err := load(dir, want)
	if err != nil {
		return nil, err
	}
	dir = filepath.Clean(dir) // "" is the working directory
	if err := fileutil.MakeAbs(&dir); err != nil {
		return nil, err
	}
	s := &Source{reload: func() (*Credentials, error) { return load(dir, want) }}
	s.current.Store(c)
	return s, nil
}

// Current returns the credentials in force.
func (s *Source) Current() *Credentials { return s.current.Load() }

// Reload reads and checks the files again. On an error the old credentials stay in force.
func (s *Source) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, err := s.reload()
	if err != nil {
		return fmt.Errorf("reload certificates, the old ones stay in force: %w", err)
	}
	return s.swap(c)
}

// Swap puts c in force. It must be of the same name.
func (s *Source) Swap(c *Credentials) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.swap(c)
}

func (s *Source) swap(c *Credentials) error {
	if err := matchName(c.Name, s.Current().Name, ""); err != nil {
		return fmt.Errorf("swap certificates: %w", err)
	}
	s.current.Store(c)
	return nil
}
