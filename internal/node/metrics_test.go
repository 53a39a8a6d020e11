package node

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/quictest"
	"flotilla/server/etcd"
)

const metricsPage = `# Metrics

A node serves the cluster's metrics at ´/metrics´ of its HTTP port, and each tenant's own at the etcd port.
A scrape of the HTTP port wakes no group and opens no keyspace's file. The [alerts](findings.md#alerts) show which metrics to watch.

Labels stand in braces. Unless its row names another type, a metric is a counter if its name ends in ´_total´, and otherwise a gauge.

## Metrics of a node

No metric has a label per group, and error counters exist from zero. The usual ´go_*´ and ´process_*´ metrics are there too.

%s
## Metrics of keyspaces

These exist while the cluster has a keyspace. Unless its row says otherwise, a metric with the label ´keyspace´ covers the node's busiest
hundred: by reads, writes and refusals together, then watches, then size. A series ends when its keyspace leaves the hundred.

Across nodes, sum the figures of clients, and take the maximum of the others. This query finds the tenants that read most:

´´´text
topk(5, sum by (keyspace) (rate(flotilla_keyspace_request_seconds_count{kind="read"}[5m])))
´´´

%s
## Metrics for a tenant

The etcd port shows the caller's keyspace [under etcd's names](keyspaces.md#a-tenants-metrics).

%s`

// family is what the page says of a metric.
type family struct {
	kind, help string
	labels     []string
}

// title returns the metric's name with its labels, and with its type if the name does not
// imply that.
func (f family) title(name string) string {
	title := "`" + name + "`"
	if labels := strings.Join(slices.Sorted(slices.Values(f.labels)), ","); labels != "" {
		title = "`" + name + "{" + labels + "}`"
	}
	if f.kind != usualKind(name) {
		title += " (" + f.kind + ")"
	}
	return title
}

func usualKind(name string) string {
	if strings.HasSuffix(name, "_total") {
		return "counter"
	}
	return "gauge"
}

var (
	scrapedFamily = regexp.MustCompile(`# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n(.*)`)
	scrapedLabel  = regexp.MustCompile(`(\w+)="`)
	description   = regexp.MustCompile(`fqName: "(\w+)", help: ("(?:[^"\\]|\\.)*"), .*variableLabels: \{(.*?)\}`)
)

func scraped(text string) map[string]family {
	all := map[string]family{}
	for _, m := range scrapedFamily.FindAllStringSubmatch(text, -1) {
		f := family{kind: m[3], help: m[2]}
		for _, label := range scrapedLabel.FindAllStringSubmatch(m[4], -1) {
			if label[1] != "le" {
				f.labels = append(f.labels, label[1])
			}
		}
		all[m[1]] = f
	}
	return all
}

// described also has the metrics that a healthy node leaves out of a scrape. A description has no
// type, so the name must tell it.
func described(c prometheus.Collector) map[string]family {
	all, descriptions := map[string]family{}, make(chan *prometheus.Desc)
	go func() {
		defer close(descriptions)
		c.Describe(descriptions)
	}()
	for d := range descriptions {
		m := description.FindStringSubmatch(d.String())
		f := family{kind: usualKind(m[1]), labels: strings.Split(m[3], ",")}
		f.help, _ = strconv.Unquote(m[2])
		all[m[1]] = f
	}
	return all
}

// takeTable lists the metrics with a prefix, and removes them from all.
func takeTable(all map[string]family, prefix string) string {
	var table strings.Builder
	table.WriteString("| metric | meaning |\n|---|---|\n")
	for _, name := range slices.Sorted(maps.Keys(all)) {
		f := all[name]
		if strings.HasPrefix(name, prefix) {
			fmt.Fprintf(&table, "| %s | %s |\n", f.title(name), f.help)
			delete(all, name)
		}
	}
	return table.String()
}

// The page comes from a running node, so that it cannot miss a collector.
func TestMetricsReference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const peerAddr, httpAddr, etcdAddr = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"
		dir := t.TempDir()
		udp := quictest.NewNetwork(time.Millisecond)
		tcp := simtcp.NewNetwork(time.Millisecond)
		defer udp.Close()

		listen := func(addr string) net.Listener {
			l, err := tcp.Listen(addr)
			check(t, err)
			return l
		}
		n, err := Start(t.Context(), Config{
			Host: flotilla.Config{
				NodeID: 1, Bootstrap: true, Groups: 1, Listen: peerAddr, Conn: udp.Listen(t, peerAddr),
				Dir: filepath.Join(dir, "data"), CADir: filepath.Join(dir, "ca"),
			},
			HTTPListener: listen(httpAddr), EtcdListener: listen(etcdAddr), AuditDir: filepath.Join(dir, "audit"),
			Etcd: etcd.Config{Plain: true},
		})
		check(t, err)
		defer n.Close(t.Context())

		<-n.Host.Ready()
		_, err = n.Host.Admin().CreateKeyspace(t.Context(), "default")
		check(t, err)

		dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return tcp.Dial(ctx, addr) }
		client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
		body := func(r *http.Response, err error) string {
			check(t, err)
			defer r.Body.Close()
			text, err := io.ReadAll(r.Body)
			if err != nil || r.StatusCode != http.StatusOK {
				t.Fatalf("%s: %s: %s, %v", r.Request.URL, r.Status, text, err)
			}
			return string(text)
		}
		body(client.Post("http://"+etcdAddr+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw=="}`)))
		own := described(n.registry)
		tenant := scraped(body(client.Get("http://" + etcdAddr + "/metrics")))
		maps.Copy(own, scraped(body(client.Get("http://"+httpAddr+"/metrics"))))
		keyspaces := takeTable(own, "flotilla_keyspace")
		page := fmt.Sprintf(metricsPage, takeTable(own, "flotilla_"), keyspaces, takeTable(tenant, ""))
		testenv.GeneratedPage(t, "docs/reference/metrics.md", strings.ReplaceAll(page, "´", "`"))
	})
}
