// Package nameserver runs two DNS servers in the isolated network of a chaos run, so that the run
// can test what happens when name servers stop answering. The servers resolve a name for every IPv4
// address (see Name), and never ask another server.
package nameserver

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"flotilla/integration/etcd/rig/network"
)

const (
	domain = ".nodes.test"
	// firstNodeID is the id under which the first server is added to the network, as if it were a
	// node. No cluster has node ids that high.
	firstNodeID = 65_000
)

// Name returns the name that the servers resolve to addr. For 10.0.0.7 it is "10-0-0-7.nodes.test".
func Name(addr netip.Addr) string { return strings.ReplaceAll(addr.String(), ".", "-") + domain }

// Server is one name server.
type Server struct {
	// While Silent is set, the server drops all queries, as a dead machine does. Dropped counts
	// those queries.
	Silent  atomic.Bool
	Dropped atomic.Int64

	conn    net.PacketConn
	serving sync.WaitGroup
}

// Servers lists name servers in the order in which resolvers ask them.
type Servers []*Server

// Install starts two servers, and makes all processes in this mount namespace use them and no
// others. For that it writes a resolv.conf and an nsswitch.conf into dir, and mounts them over
// those in /etc. It refuses a network that has no namespaces of its own, so the machine's settings
// never change.
func Install(n *network.Network, dir string) (servers Servers, err error) {
	// LeftOut is empty if the network has its own namespaces, and otherwise says why it has none.
	if why := n.LeftOut(); why != "" {
		return nil, errors.New(why)
	}
	settings := ""
	for i := range 2 {
		s := new(Server)
		place, err := n.Add(firstNodeID + i)
		if err == nil {
			err = place.Do(func() error { return s.listen(netip.AddrPortFrom(place.Addr(), 53)) })
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("start a name server: %w", err), servers.Close())
		}
		servers = append(servers, s)
		settings += fmt.Sprintln("nameserver", place.Addr())
	}

	// The machine's nsswitch.conf may name a resolver that is reached by a Unix socket, outside the
	// namespaces, and that would bypass these servers. So replace that file too, if the machine
	// has one.
	err = bindMount(dir, "nsswitch.conf", "hosts: files dns\n")
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = bindMount(dir, "resolv.conf", settings)
	}
	if err != nil {
		return nil, errors.Join(err, servers.Close())
	}
	return servers, nil
}

// bindMount writes content to a file in dir, and mounts it over the file of the same name in /etc.
func bindMount(dir, name, content string) error {
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		return err
	}
	if err := unix.Mount(path, "/etc/"+name, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount over /etc/%s: %w", name, err)
	}
	return nil
}

// Close ends the servers. The mounts end with the namespace.
func (servers Servers) Close() (err error) {
	for _, s := range servers {
		err = errors.Join(err, s.conn.Close())
		s.serving.Wait()
	}
	return err
}

func (s *Server) listen(at netip.AddrPort) (err error) {
	s.conn, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(at))
	if err == nil {
		s.serving.Go(s.serve)
	}
	return err
}

func (s *Server) serve() {
	for packet := make([]byte, 1500); ; {
		size, from, err := s.conn.ReadFrom(packet)
		if err != nil {
			return
		}
		if s.Silent.Load() {
			s.Dropped.Add(1)
		} else if reply, err := answer(packet[:size]); err == nil {
			_, _ = s.conn.WriteTo(reply, from) // If this fails, the resolver asks again.
		}
	}
}

// answer returns the reply to one DNS query. The address is derived from the name itself (see
// Name). A query for another type of record than A gets an empty answer.
func answer(packet []byte) ([]byte, error) {
	var parser dnsmessage.Parser
	header, err := parser.Start(packet)
	if err != nil {
		return nil, err
	}

	q, err := parser.Question()
	if err != nil {
		return nil, err
	}

	reply := dnsmessage.Message{
		Header: dnsmessage.Header{
			ID:                 header.ID,
			Response:           true,
			Authoritative:      true,
			RecursionAvailable: true,
		},
		Questions: []dnsmessage.Question{q},
	}
	host, ours := strings.CutSuffix(q.Name.String(), domain+".")
	switch addr, _ := netip.ParseAddr(strings.ReplaceAll(host, "-", ".")); {
	case !ours || !addr.Is4():
		reply.RCode = dnsmessage.RCodeNameError
	case q.Type == dnsmessage.TypeA:
		reply.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
			Body:   &dnsmessage.AResource{A: addr.As4()},
		}}
	}
	return reply.Pack()
}
