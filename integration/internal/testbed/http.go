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

// ErrRefused is wrapped by the error of a request that got an answer, but not 200.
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

// dial connects from the node's own place, because the port may be on that place's loopback.
func (n *Node) dial(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = n.config.Place.Do(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// Metric returns the sum of those samples of a metric that have all the labels, such as
// `reason="full"`. No sample is an error.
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
