package main

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/haproxy"
	"flotilla/integration/internal/testbed"
)

// haproxyCommand returns the command line of the HAProxy that scripts/programs.sh has unpacked, or
// else of the installed one.
func haproxyCommand() ([]string, error) {
	if unpacked, err := exec.LookPath(filepath.Join(rig.DebianRoot(), "usr/sbin/haproxy")); err == nil {
		libraries, err := filepath.Glob(filepath.Join(rig.DebianRoot(), "usr/lib/*-linux-*"))
		return []string{"env", "LD_LIBRARY_PATH=" + strings.Join(libraries, ":"), unpacked}, err
	}
	installed, err := exec.LookPath("haproxy")
	if err != nil {
		return nil, errors.New("no HAProxy: install it, or run sudo scripts/programs.sh --ready")
	}
	return []string{installed}, nil
}

// startHAProxy runs the manual's configuration of HAProxy in front of the nodes, and returns its
// address when it listens.
func (c *cluster) startHAProxy(ctx context.Context) (addr string, stop func() error, err error) {
	line, err := haproxyCommand()
	if err != nil {
		return "", nil, err
	}
	addr, err = c.ReservePort("tcp")
	if err != nil {
		return "", nil, err
	}
	nodes := testbed.Map(c.Members, func(m *rig.Member) haproxy.Node {
		_, port, _ := net.SplitHostPort(m.HTTP)
		return haproxy.Node{Etcd: m.Addr, HTTPPort: port}
	})
	config, err := haproxy.Config(addr, nodes)
	if err != nil {
		return "", nil, err
	}
	if err := os.WriteFile(c.Path("haproxy.cfg"), []byte(config), 0o644); err != nil {
		return "", nil, err
	}

	line = append(line, "-db", "-f", c.Path("haproxy.cfg"))
	process, err := testbed.StartProcess(line[0], c.Path("haproxy.log"), line[1:]...)
	if err != nil {
		return "", nil, err
	}
	err = rig.Eventually(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if err != nil {
		exit, _ := process.Stop(ctx)
		return "", nil, errors.Join(err, errors.New("HAProxy: "+exit.LastLines))
	}
	return addr, process.Kill, nil
}
