//go:build programs && linux

package programs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
)

// TestQueries runs every query of the alert rules and of the dashboard against a Prometheus that
// scrapes a node as docs/install.md says. A wrong name is no error to Prometheus, so each metric
// and label is also looked up by itself.
func TestQueries(t *testing.T) {
	t.Parallel()
	isolated(t, func(w *sandbox) {
		deploy, err := filepath.Abs("../../../deploy")
		w.must(err)
		w.scrapedNode(filepath.Join(deploy, "prometheus/alerts.yaml"))
		w.until("Prometheus has two samples of a keyspace", func() error {
			_, err := someSeries("rate(flotilla_keyspace_revision[1m]) and on () flotilla_keyspace_link_lag_seconds")
			return err
		})
		alerts := w.alertQueries()
		panels := w.dashboardQueries(filepath.Join(deploy, "grafana/dashboard.json"))
		if len(alerts) == 0 || len(panels) == 0 {
			w.Fatalf("found %d queries of alerts and %d of the dashboard", len(alerts), len(panels))
		}

		for _, q := range slices.Concat(alerts, panels) {
			if err := q.check(); err != nil {
				w.Errorf("%s: %s: %v", q.owner, q.text, err)
			}
		}
	})
}

// scrapedNode starts a node with a keyspace and its standby, and a Prometheus with these rules.
func (w *sandbox) scrapedNode(rules string) {
	flotilla := path(w.T, rig.Flotilla)
	run := func(line string) { w.run(append([]string{flotilla}, strings.Fields(line)...)...) }
	run("cert init --out ca")
	run("cert node --ca ca --node-id 1 --host " + ownIP + " --out tls")
	run("cert client --ca ca --role all --out admin")
	run("cert client --ca ca --role metrics --out metrics")
	w.shortenCA()
	w.start(
		"node",
		flotilla,
		"serve",
		"--node-id",
		"1",
		"--bootstrap",
		"--data",
		"data",
		"--tls-dir",
		"tls",
		"--http",
		ownIP+":7480",
		"--http-tls",
		"--etcd-listen",
		ownIP+":2379",
	)
	config := w.write("prometheus.yml", settings{"rule_files": []string{rules}, "scrape_configs": []settings{{
		"job_name": "flotilla", "scheme": "https", "scrape_interval": "1s",
		"tls_config": settings{
			"ca_file":   "metrics/ca.crt",
			"cert_file": "metrics/client.crt",
			"key_file":  "metrics/client.key",
		},
		"static_configs": []settings{{"targets": []string{ownIP + ":7480"}}},
	}, {
		// No controller listens at this target. It still has the series "up", with the labels that
		// the chart gives it, and the alert on missing nodes needs no more.
		"job_name": "flotilla-controller", "scrape_interval": "1s",
		"static_configs": []settings{{
			"targets": []string{"127.0.0.1:9091"},
			"labels":  settings{"namespace": "db", "release": "main"},
		}},
	}}})
	w.run("promtool", "check", "config", config)
	w.start(
		"prometheus",
		"prometheus",
		"--config.file",
		config,
		"--storage.tsdb.path",
		"prometheus",
		"--web.listen-address",
		"127.0.0.1:9090",
	)
	w.until("the node is ready", func() error { return contains(w.log("node"), "ready node=") })
	const admin = " --endpoints 127.0.0.1:7400 --tls-dir admin --timeout 1m"
	run("keyspace create team-a" + admin)
	run("cert client --ca ca --keyspace team-a --out team-a")
	run("keyspace follow standby --from https://" + ownIP + ":2379 --credentials " + home + "/team-a" + admin)
}

// shortenCA makes the node's copy of the CA expire before its certificate. Only then is there a
// metric of that end.
func (w *sandbox) shortenCA() {
	pair, err := tls.LoadX509KeyPair(home+"/ca/ca.crt", home+"/ca/ca.key")
	w.must(err)
	ca := pair.Leaf
	ca.NotAfter = time.Now().Add(24 * time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, ca.PublicKey, pair.PrivateKey)
	w.must(err)
	w.write("tls/ca.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
}

// A query is PromQL, with the alert or panel that has it.
type query struct {
	owner, text string
	// drawn is set for a query of the dashboard, which must have a result. An alert has none while
	// all is well.
	drawn bool
	// shows are the labels that the result must have.
	shows []string
}

// alertQueries returns the rules as Prometheus has read them.
func (w *sandbox) alertQueries() (list []query) {
	var data struct {
		Groups []struct {
			Name  string
			Rules []struct{ Name, Query string }
		}
	}
	w.must(askPrometheus("rules", &data))
	for _, g := range data.Groups {
		// no controller runs here, and its own tests look these names up
		if g.Name == "flotilla-controller" {
			continue
		}
		for _, r := range g.Rules {
			list = append(list, query{owner: r.Name, text: r.Query})
		}
	}
	return list
}

type panel struct {
	Title, Type string
	Targets     []struct{ Expr, LegendFormat string }
	// Panels are those of a collapsed row.
	Panels []panel
}

var (
	legendLabel = regexp.MustCompile(`{{ *(\w+) *}}`)
	labelValues = regexp.MustCompile(`^label_values\((.*), *(\w+)\)$`)
	// grafana fills in the variables as Grafana does if all nodes are chosen.
	grafana = strings.NewReplacer("$__rate_interval", "1m", "$instance", ".*")
)

func (w *sandbox) dashboardQueries(file string) (list []query) {
	var dashboard struct {
		Panels     []panel
		Templating struct {
			List []struct{ Name, Type, Query string }
		}
	}
	raw, err := os.ReadFile(file)
	w.must(errors.Join(err, json.Unmarshal(raw, &dashboard)))
	for panels := dashboard.Panels; len(panels) > 0; panels = append(panels[1:], panels[0].Panels...) {
		p := panels[0]
		if len(p.Targets) == 0 && p.Type != "row" {
			w.Errorf("the panel %q has no query", p.Title)
		}
		for _, target := range p.Targets {
			q := query{owner: p.Title, text: grafana.Replace(target.Expr), drawn: true}
			for _, m := range legendLabel.FindAllStringSubmatch(target.LegendFormat, -1) {
				q.shows = append(q.shows, m[1])
			}
			list = append(list, q)
		}
	}

	for _, v := range dashboard.Templating.List {
		if m := labelValues.FindStringSubmatch(v.Query); m != nil {
			list = append(list, query{owner: "$" + v.Name, text: m[1], drawn: true, shows: m[2:]})
		} else if v.Type == "query" {
			w.Errorf("the variable %s has a query that this test cannot run: %s", v.Name, v.Query)
		}
	}
	return list
}

var (
	grouping = regexp.MustCompile(`\b(?:by|without|on|ignoring|group_left|group_right) *\(([^)]*)\)`)
	// word matches a name with what follows it: the parenthesis of a function, or the matchers of
	// a metric.
	word      = regexp.MustCompile(`\b([a-zA-Z_][\w:]*)( *\(|\{[^}]*\})?`)
	matcher   = regexp.MustCompile(`(\w+) *[=!]~?=? *"[^"]*"`)
	operators = []string{"and", "or", "unless", "bool", "offset"}
	// onlyInTrouble are the metrics that a healthy node lacks. The tests of their packages check
	// them.
	onlyInTrouble = []string{"flotilla_keyspace_link_problem", "flotilla_keyspace_leases_overflow"}
)

// check fails if the query does, if one of its selectors matches no series, or if it names a label
// that none of those series has.
func (q query) check() error {
	result, err := series(q.text)
	if err != nil {
		return err
	}

	var named, present []string
	for _, m := range grouping.FindAllStringSubmatch(q.text, -1) {
		named = append(named, strings.Fields(strings.ReplaceAll(m[1], ",", " "))...)
	}

	for _, m := range word.FindAllStringSubmatch(grouping.ReplaceAllString(q.text, ""), -1) {
		if slices.Contains(operators, m[1]) || slices.Contains(onlyInTrouble, m[1]) || strings.HasSuffix(m[2], "(") {
			continue
		}
		found, err := someSeries(m[0])
		if err != nil {
			return err
		}
		present = slices.AppendSeq(present, maps.Keys(found[0]))
		for _, label := range matcher.FindAllStringSubmatch(m[2], -1) {
			named = append(named, label[1])
		}
	}

	for _, label := range named {
		if !slices.Contains(present, label) {
			return fmt.Errorf("none of its metrics has the label %s", label)
		}
	}
	if q.drawn && len(result) == 0 {
		return errors.New("it has no result")
	}

	for _, label := range q.shows {
		if result[0][label] == "" {
			return fmt.Errorf("its result lacks the label %s", label)
		}
	}
	return nil
}

// series returns the labels of each series in a query's result.
func series(text string) (labels []map[string]string, err error) {
	var data struct {
		Result []struct{ Metric map[string]string }
	}
	err = askPrometheus("query?query="+url.QueryEscape(text), &data)
	for _, r := range data.Result {
		labels = append(labels, r.Metric)
	}
	return labels, err
}

func someSeries(text string) ([]map[string]string, error) {
	labels, err := series(text)
	if err == nil && len(labels) == 0 {
		err = fmt.Errorf("there is no %s", text)
	}
	return labels, err
}

func askPrometheus(request string, data any) error {
	answer, err := direct.Get("http://127.0.0.1:9090/api/v1/" + request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	body := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(answer.Body).Decode(&body); err != nil || body.Error == "" {
		return err
	}
	return errors.New(body.Error)
}
