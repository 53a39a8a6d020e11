package bench

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"

	"golang.org/x/sync/errgroup"
)

const metricsTimeout = 5 * time.Second

// readMetricsURLs returns the URLs that the flag --metrics lists. In each, the scheme defaults to
// http, and the path to /metrics.
func readMetricsURLs(s *cmdline.Settings) (urls []string) {
	x := s.Find("metrics")
	if x.Value == "none" {
		return nil
	}

	for i, item := range s.Items(x) {
		if cmdline.CheckAddress(item) == nil && !strings.Contains(item, "/") {
			item = "http://" + item
		}
		u, err := url.Parse(item)
		if err != nil || u.Host == "" || u.User != nil || (u.Scheme != "http" && u.Scheme != "https") {
			// Do not quote the item, which may contain a password.
			s.Invalid(x, "item %d is not a URL like http://HOST:PORT/metrics", i+1)
			continue
		}
		u.Path = cmp.Or(strings.TrimSuffix(u.Path, "/"), "/metrics")
		urls = append(urls, u.String())
	}
	return urls
}

// serverMeter measures how much CPU time and memory the servers use during a benchmark.
//
// Each call of read scrapes the Prometheus metrics of all servers. The meter keeps the last two
// readings of each server, and their difference is what the server has used in between. A server
// that cannot be scraped, or that has restarted between two readings, is left out from then on.
type serverMeter struct {
	servers []*meteredServer
	tls     *tls.Config
	// token is the bearer token to send with each scrape, or nil.
	token []byte
}

// meteredServer holds the last two readings of one server. Once err is set, the server is not
// read again.
type meteredServer struct {
	name           string      // the URL of its metrics, if that is known
	tls            *tls.Config // nil means serverMeter.tls
	previous, last reading
	err            error
}

// reading is one scrape of a server: the start time, CPU seconds and resident bytes of its process,
// and the size and quota of its database.
type reading struct {
	started, cpuSeconds, resident, size, quota float64
}

// add returns the server whose metrics are at url, and adds it to the meter if it is new.
func (m *serverMeter) add(url string) *meteredServer {
	if i := slices.IndexFunc(m.servers, func(s *meteredServer) bool { return s.name == url }); i >= 0 {
		return m.servers[i]
	}
	m.servers = append(m.servers, &meteredServer{name: url})
	return m.servers[len(m.servers)-1]
}

// read scrapes all servers that have not failed before.
func (m *serverMeter) read(ctx context.Context) {
	var running errgroup.Group
	running.SetLimit(connect.MaxParallel)
	for _, s := range m.servers {
		if s.err != nil {
			continue
		}
		running.Go(func() error {
			s.previous = s.last
			s.last, s.err = m.scrape(ctx, s)
			if s.err == nil && s.hasRestarted() {
				s.err = errors.New("it has restarted, or several processes answer there")
			}
			return nil
		})
	}
	_ = running.Wait() // the goroutines return nil, and store their errors in s.err
}

// hasRestarted reports whether the last two readings come from different processes, and so cannot
// be compared.
func (s *meteredServer) hasRestarted() bool {
	if s.previous == (reading{}) {
		return false // There is only one reading so far.
	}
	// The reported start time depends on the server's clock, so it may move without a restart.
	const startTimeSlackSeconds = 2
	startMoved := math.Abs(s.last.started-s.previous.started) > startTimeSlackSeconds
	return startMoved || s.last.cpuSeconds < s.previous.cpuSeconds
}

// scrape fetches the metrics of s. It uses no proxy and follows no redirect, so that the token is
// sent only to s.
func (m *serverMeter) scrape(ctx context.Context, s *meteredServer) (reading, error) {
	ctx, cancel := context.WithTimeout(ctx, metricsTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.name, nil)
	if err != nil {
		return reading{}, err
	}
	if m.token != nil {
		request.Header.Set("Authorization", "Bearer "+string(m.token))
	}

	transport := http.Transport{
		TLSClientConfig:    cmp.Or(s.tls, m.tls),
		DisableKeepAlives:  true,
		DisableCompression: true,
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return reading{}, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return reading{}, fmt.Errorf("it answers %d %s", response.StatusCode, http.StatusText(response.StatusCode))
	}
	return parseReading(response.Body)
}

func parseReading(metrics io.Reader) (reading, error) {
	// cpuSeconds stays negative if the metrics do not have the CPU time.
	r := reading{cpuSeconds: -1}
	wanted := map[string]*float64{
		"process_start_time_seconds":       &r.started,
		"process_cpu_seconds_total":        &r.cpuSeconds,
		"process_resident_memory_bytes":    &r.resident,
		"etcd_mvcc_db_total_size_in_bytes": &r.size,
		"etcd_server_quota_backend_bytes":  &r.quota,
	}
	lines := bufio.NewScanner(metrics)
	for lines.Scan() {
		// A line has the form "NAME VALUE".
		fields := strings.Fields(lines.Text())
		if len(fields) < 2 || wanted[fields[0]] == nil {
			continue
		}
		value, err := strconv.ParseFloat(fields[1], 64)
		if err == nil && value >= 0 && value < math.MaxInt64 {
			*wanted[fields[0]] = value
		}
	}

	if lines.Err() == nil && r.cpuSeconds < 0 {
		return r, errors.New("it has no process_cpu_seconds_total")
	}
	return r, lines.Err()
}
