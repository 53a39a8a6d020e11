package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// ErrRefused is wrapped by the error that Request returns if the node answers with a status other
// than 200.
var ErrRefused = errors.New("refused")

// Get fetches a path from the node's HTTP port.
func (n *Node) Get(ctx context.Context, path string) ([]byte, error) {
	return n.Request(ctx, http.MethodGet, path, "")
}

// Request sends a request to the node's HTTP port, and returns the body of the answer.
func (n *Node) Request(ctx context.Context, method, path, body string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+n.HTTP+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if token := n.cluster.Token; token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}

	client := http.Client{
		Timeout:   n.cluster.HTTPTimeout,
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: n.dial},
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("node %d: %w", n.ID, err)
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		text := strings.Join(strings.Fields(string(answer)), " ")
		err = fmt.Errorf("node %d has %w %s with %d: %s", n.ID, ErrRefused, path, response.StatusCode, text)
	}
	return answer, err
}

// dial connects to addr from within the network in which the node runs (its Place), such as a
// network namespace. The HTTP port may listen only on that network's loopback address.
func (n *Node) dial(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = n.config.Place.Do(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// Metric fetches the node's metrics, and returns the sum of the samples that have the given name
// and all of the given labels. A label is written as in `reason="full"`. Metric returns an error if
// no sample matches.
func (n *Node) Metric(ctx context.Context, name string, labels ...string) (sum float64, err error) {
	body, err := n.Get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}

	found := false
	for line := range strings.SplitSeq(string(body), "\n") {
		hasName := strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{")
		isMissing := func(label string) bool { return !strings.Contains(line, label) }
		if !hasName || slices.ContainsFunc(labels, isMissing) {
			continue
		}
		value, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
		if err != nil {
			return 0, fmt.Errorf("metric line %q: %w", line, err)
		}
		sum, found = sum+value, true
	}
	if !found {
		return 0, fmt.Errorf("node %d has no metric %s %v", n.ID, name, labels)
	}
	return sum, nil
}
