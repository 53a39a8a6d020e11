package udpsock

import (
	"encoding/binary"
	"net"
	"strconv"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sockaddr holds an address in the kernel's format, as a struct sockaddr_in or sockaddr_in6. Both
// begin with two bytes for the family and two for the port. The methods return the bytes of the
// respective field.
type sockaddr [unix.SizeofSockaddrInet6]byte

func (a *sockaddr) port() []byte  { return a[2:4] }
func (a *sockaddr) ipv4() []byte  { return a[4:8] }
func (a *sockaddr) ipv6() []byte  { return a[8:24] }
func (a *sockaddr) scope() []byte { return a[24:] }

// header returns the msghdr that describes one datagram to the kernel. peer is the remote address,
// data the payload, and oob the control messages. The msghdr refers to data through buffer, which
// header fills in.
func header(peer *sockaddr, buffer *unix.Iovec, data, oob []byte) unix.Msghdr {
	buffer.Base = unsafe.SliceData(data)
	buffer.SetLen(len(data))
	h := unix.Msghdr{
		Name:    &peer[0],
		Namelen: uint32(len(peer)),
		Iov:     buffer,
		Iovlen:  1,
		Control: unsafe.SliceData(oob),
	}
	h.SetControllen(len(oob))
	return h
}

// encode stores the address to in a, as IPv4 or IPv6 according to the socket's family.
func (c *Conn) encode(a *sockaddr, to *net.UDPAddr) error {
	if to == nil {
		return unix.EINVAL
	}
	*a = sockaddr{}
	binary.NativeEndian.PutUint16(a[:], uint16(c.family))
	binary.BigEndian.PutUint16(a.port(), uint16(to.Port))
	switch {
	case len(to.IP) == 0 || to.IP.Equal(net.IPv4zero):
		// The address stays all zeros, which means this machine in either family.
	case c.family == unix.AF_INET:
		if copy(a.ipv4(), to.IP.To4()) == 0 {
			return &net.AddrError{Err: "non-IPv4 address", Addr: to.IP.String()}
		}
	default:
		if copy(a.ipv6(), to.IP.To16()) == 0 {
			return &net.AddrError{Err: "non-IPv6 address", Addr: to.IP.String()}
		}
		binary.NativeEndian.PutUint32(a.scope(), uint32(c.zones.index(to.Zone)))
	}
	return nil
}

// decode converts a to a net.UDPAddr. The result holds its own copy of the address bytes, in a
// single allocation.
func (c *Conn) decode(a *sockaddr) *net.UDPAddr {
	from := &struct {
		net.UDPAddr
		raw sockaddr
	}{raw: *a}
	from.IP = from.raw.ipv4()
	from.Port = int(binary.BigEndian.Uint16(a.port()))
	if c.family == unix.AF_INET6 {
		from.IP = from.raw.ipv6()
		from.Zone = c.zones.name(int(binary.NativeEndian.Uint32(a.scope())))
	}
	return &from.UDPAddr
}

// zonesTTL is how long the list of interfaces is cached.
const zonesTTL = time.Second

// zones translates between the names and the numbers of network interfaces. A link-local IPv6
// address includes an interface, its zone, as in fe80::1%eth0. Go gives the zone by name, and the
// kernel by number. list caches the interfaces as of the time listed.
type zones struct {
	mu     sync.Mutex
	listed time.Time
	list   []net.Interface
}

func (z *zones) interfaces() []net.Interface {
	z.mu.Lock()
	defer z.mu.Unlock()
	if time.Since(z.listed) > zonesTTL {
		z.listed = time.Now()
		if list, err := net.Interfaces(); err == nil {
			z.list = list
		}
	}
	return z.list
}

func (z *zones) index(name string) int {
	if name == "" {
		return 0
	}
	for _, i := range z.interfaces() {
		if i.Name == name {
			return i.Index
		}
	}
	index, _ := strconv.Atoi(name)
	return index
}

func (z *zones) name(index int) string {
	if index == 0 {
		return ""
	}
	for _, i := range z.interfaces() {
		if i.Index == index {
			return i.Name
		}
	}
	return strconv.Itoa(index)
}
