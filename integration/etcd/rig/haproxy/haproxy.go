// Package haproxy gives tests and benchmarks the configuration of HAProxy that the manual shows, so
// that they run what a reader copies.
package haproxy

import (
	"errors"
	"fmt"
	"strings"

	"flotilla/docs"
)

// page has the configuration, in its only block of the language "haproxy".
const page = "reference/failures.md"

// defaults has the settings of Debian's haproxy.cfg that the manual's configuration must override,
// because a reader appends it to that file.
const defaults = `defaults
    mode http
    option httplog
    timeout connect 5s
    timeout client 50s
    timeout server 50s

`

// Node says where HAProxy reaches a node.
type Node struct {
	Etcd     string // the address of etcd's API, as HOST:PORT
	HTTPPort string // the port of the health checks, on the same host
}

// Config returns the manual's configuration for three nodes. It changes only what a reader changes:
// the address to listen on, and the nodes' addresses.
func Config(listen string, nodes []Node) (string, error) {
	text, err := docs.Files.ReadFile(page)
	if err != nil {
		return "", err
	}
	_, rest, found := strings.Cut(string(text), "```haproxy\n")
	if !found {
		return "", errors.New(page + " has no configuration of HAProxy")
	}
	config, _, _ := strings.Cut(rest, "```")

	changes := map[string]string{"bind :2379": "bind " + listen}
	for i, n := range nodes {
		changes[fmt.Sprintf("10.0.0.%d:2379 check port 7480", i+1)] = n.Etcd + " check port " + n.HTTPPort
	}
	for shown, ours := range changes {
		if !strings.Contains(config, shown) {
			return "", fmt.Errorf("the configuration of HAProxy in %s lacks %q", page, shown)
		}
		config = strings.ReplaceAll(config, shown, ours)
	}
	// A line that was not changed would send checks to whoever has the example's address.
	if servers := strings.Count(config, " server node"); servers != len(nodes) {
		return "", fmt.Errorf("the configuration of HAProxy in %s has %d nodes, not %d", page, servers, len(nodes))
	}
	return defaults + config, nil
}
