package tenancy

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
)

// rightsAPI answers a list with the error that it has for the namespace.
type rightsAPI struct {
	kube.Client
	refusals map[string]error
}

func (a rightsAPI) List(_ context.Context, _ kube.ObjectList, opts ...kube.ListOption) error {
	return a.refusals[new(kube.ListOptions).ApplyOptions(opts).Namespace]
}

func TestADeletedNamespaceIsReportedAndLeftOut(t *testing.T) {
	forbidden := apierrors.NewForbidden(schema.GroupResource{}, "", errors.New("no Role in gone"))
	api := rightsAPI{refusals: map[string]error{"gone": forbidden, "slow": context.DeadlineExceeded}}
	a := NewAccess(api, []string{"shop", "gone", "slow"})
	if served, err := a.Served(t.Context()); err != nil || !slices.Equal(served, []string{"shop", "slow"}) {
		t.Fatalf("serves %v: %v", served, err)
	}

	delete(api.refusals, "slow")
	if err := a.recheck(t.Context()); err != nil || !errors.Is(a.ready(nil), forbidden) {
		t.Errorf("while the namespace is gone, the check gives %v, and the readiness %v", err, a.ready(nil))
	}
	if served, err := NewAccess(api, []string{"gone"}).Served(t.Context()); err == nil {
		t.Errorf("without any namespace it serves %v, which stands for all", served)
	}

	delete(api.refusals, "gone")
	if a.recheck(t.Context()) == nil {
		t.Error("the controller does not restart for a namespace that is back")
	}

	all := NewAccess(api, nil)
	if served, err := all.Served(t.Context()); len(served) > 0 || err != nil || all.ready(nil) != nil {
		t.Errorf("for all namespaces it serves %v: %v, %v", served, err, all.ready(nil))
	}
}

// describer collects the descriptions of what is registered.
type describer struct {
	prometheus.Registerer
	found chan *prometheus.Desc
}

func (d describer) MustRegister(collectors ...prometheus.Collector) {
	for _, c := range collectors {
		c.Describe(d.found)
	}
}

// A wrong name is no error to Prometheus. The alert would never fire.
func TestAlertsNameMetricsThatExist(t *testing.T) {
	d := describer{found: make(chan *prometheus.Desc, 100)}
	newGauges().register(d)
	d.MustRegister(NewAccess(nil, nil).forbidden)
	close(d.found)
	var exported string
	for description := range d.found {
		exported += description.String()
	}

	rules, err := os.ReadFile("../../../prometheus/alerts.yaml")
	names := regexp.MustCompile(`flotilla_controller_\w+`).FindAllString(string(rules), -1)
	if len(names) == 0 {
		t.Fatalf("no alert is about the controller: %v", err)
	}

	for _, name := range names {
		if !strings.Contains(exported, `"`+name+`"`) {
			t.Errorf("the controller has no metric %s", name)
		}
	}
}
