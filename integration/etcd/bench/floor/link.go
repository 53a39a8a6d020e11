package main

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/sys/udpsock"
)

// kind says what a message means.
type kind byte

const (
	forward kind = iota // a follower's put, with the number of its call
	reply               // the answer to that call, with the batch that holds the put
	entries             // a batch for a follower
	synced              // the follower has synced all up to this batch
)

type message struct {
	kind        kind
	call, batch uint64
	body        []byte
}

const (
	// headerBytes is the size of a message's kind, its two numbers and the length of its body.
	headerBytes = 1 + 8 + 8 + 4
	// maxDirectBytes is the most that a sender writes to the stream itself.
	maxDirectBytes = 4 << 10
)

// link sends messages on one stream. Messages that come while it writes share the next write.
type link struct {
	stream *quic.Stream
	wake   chan struct{}

	mu struct {
		sync.Mutex
		queued []byte
		// writing says that keepWriting has bytes to write, which no sender may overtake.
		writing bool
	}
}

// send never blocks. alone says that no further message is about to follow. The sender then writes
// the message itself if it can, which saves waking a goroutine.
func (l *link) send(m message, alone bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := append(l.mu.queued, byte(m.kind))
	b = binary.BigEndian.AppendUint64(b, m.call)
	b = binary.BigEndian.AppendUint64(b, m.batch)
	b = binary.BigEndian.AppendUint32(b, uint32(len(m.body)))
	b = append(b, m.body...)
	if alone && !l.mu.writing && len(b) <= maxDirectBytes && l.stream.TryWriteAll(b) == nil {
		l.mu.queued = b[:0]
		return
	}
	l.mu.queued, l.mu.writing = b, true
	notify(l.wake)
}

func (l *link) keepWriting() {
	var out []byte
	for range l.wake {
		runtime.Gosched() // Senders that are ready to run get into this write.
		l.mu.Lock()
		out, l.mu.queued = l.mu.queued, out[:0]
		l.mu.Unlock()

		_, err := l.stream.Write(out)
		check(err)

		l.mu.Lock()
		l.mu.writing = len(l.mu.queued) > 0
		l.mu.Unlock()
	}
}

// keepReading calls handle for each message. The body is valid until handle returns.
func (l *link) keepReading(handle func(*link, message)) {
	r := bufio.NewReaderSize(l.stream, 64<<10)
	var header [headerBytes]byte
	var body []byte
	for {
		_, err := io.ReadFull(r, header[:])
		check(err)
		size := int(binary.BigEndian.Uint32(header[17:]))
		body = slices.Grow(body[:0], size)[:size]
		_, err = io.ReadFull(r, body)
		check(err)
		handle(l, message{
			kind:  kind(header[0]),
			call:  binary.BigEndian.Uint64(header[1:]),
			batch: binary.BigEndian.Uint64(header[9:]),
			body:  body,
		})
	}
}

// notify wakes the goroutine that waits on wake, which has room for one element.
func notify(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

// quicConfig has flotilla's size of packets and its window, on which the cost of a byte depends.
var quicConfig = &quic.Config{
	InitialPacketSize:              1200,
	DisablePathMTUDiscovery:        true,
	InitialStreamReceiveWindow:     2 << 20,
	InitialConnectionReceiveWindow: 32 << 20,
	HandshakeIdleTimeout:           time.Minute, // The leader may start last.
	MaxIdleTimeout:                 time.Hour,   // Other systems have their turns meanwhile.
}

// connect returns the leader's streams to both followers, or a follower's stream to the leader.
func connect(ctx context.Context, id int, own, leaderAddr netip.AddrPort) ([]*quic.Stream, error) {
	secure, err := selfSigned()
	if err != nil {
		return nil, err
	}
	socket, err := udpsock.Listen("udp", own.String())
	if err != nil {
		return nil, err
	}
	transport := &quic.Transport{Conn: socket}
	if id == leader {
		return acceptFollowers(ctx, transport, secure)
	}

	conn, err := transport.Dial(ctx, net.UDPAddrFromAddrPort(leaderAddr), secure, quicConfig)
	if err != nil {
		return nil, err
	}
	stream, err := conn.AcceptStream(ctx)
	if err != nil {
		return nil, err
	}
	_, err = io.ReadFull(stream, make([]byte, 1))
	return []*quic.Stream{stream}, err
}

func acceptFollowers(ctx context.Context, transport *quic.Transport, secure *tls.Config) ([]*quic.Stream, error) {
	listener, err := transport.Listen(secure, quicConfig)
	if err != nil {
		return nil, err
	}
	var streams []*quic.Stream
	for range nodes - 1 {
		conn, err := listener.Accept(ctx)
		if err != nil {
			return nil, err
		}
		stream, err := conn.OpenStream()
		if err != nil {
			return nil, err
		}
		// The follower learns of the stream only from its first byte.
		if _, err := stream.Write([]byte{0}); err != nil {
			return nil, err
		}
		streams = append(streams, stream)
	}
	return streams, nil
}

// selfSigned returns a configuration that encrypts as flotilla does, but trusts anybody.
func selfSigned() (*tls.Config, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	return &tls.Config{
		Certificates:       []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}},
		InsecureSkipVerify: true,
		NextProtos:         []string{"floor"},
	}, err
}
