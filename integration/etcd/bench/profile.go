package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
)

// profile starts the profiles that -profile asks for, unless name is empty. They cover the time
// until stop.
func (c *cluster) profile(name string) (stop func() error) {
	var stops []func() error
	if *profiles != "" && name != "" && c.Server == rig.Flotilla {
		for i, m := range c.Members {
			stops = append(stops, c.profileNode(i, filepath.Join(
				*profiles, fmt.Sprint(strings.ReplaceAll(name, "/", "-"), ".node", m.ID),
			)))
		}
	}
	return func() error {
		return inParallel(len(stops), c.Nodes, func(i int) error { return stops[i]() })
	}
}

// profileNode starts a CPU profile of node i, and returns the function that ends it and writes it
// to a file, along with a heap profile. It asks for a profile that lasts a day. The node ends that
// early, and still sends it, when the client closes its half of the connection.
func (c *cluster) profileNode(i int, file string) (stop func() error) {
	m, place := c.Members[i], rig.Place(rig.Loopback{})
	if len(c.Places) > 0 {
		place = c.Places[i]
	}

	var conn net.Conn
	err := place.Do(func() (err error) {
		conn, err = net.Dial("tcp", m.HTTP)
		if err == nil {
			_, err = fmt.Fprintf(conn, "GET /debug/pprof/profile?seconds=86400 HTTP/1.0\r\nHost: %s\r\n\r\n", m.HTTP)
		}
		return err
	})
	return func() error {
		if err != nil {
			return fmt.Errorf("profile node %d: %w", m.ID, err)
		}
		defer conn.Close()
		cpu, cpuErr := endProfile(conn.(*net.TCPConn))
		heap, heapErr := m.Get(context.Background(), "/debug/pprof/heap")
		if err := errors.Join(cpuErr, heapErr, os.MkdirAll(*profiles, 0o755)); err != nil {
			return fmt.Errorf("profile node %d: %w", m.ID, err)
		}
		return errors.Join(os.WriteFile(file+".cpu", cpu, 0o644), os.WriteFile(file+".heap", heap, 0o644))
	}
}

func endProfile(conn *net.TCPConn) ([]byte, error) {
	if err := errors.Join(conn.CloseWrite(), conn.SetDeadline(time.Now().Add(rig.Timeout))); err != nil {
		return nil, err
	}
	r, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", r.Status, body)
	}
	return body, err
}
