package tenancy

import (
	"github.com/prometheus/client_golang/prometheus"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/types"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// gauges are the metrics that the controller adds to those of controller-runtime.
type gauges struct {
	ready, expiry *prometheus.GaugeVec
	absent        *prometheus.GaugeVec
	lastPoll      prometheus.Gauge
	writes        *prometheus.CounterVec
}

func newGauges() *gauges {
	// The label is not called "namespace", because Prometheus uses that for the pod's namespace.
	resource := []string{"resource_namespace", "resource"}
	return &gauges{
		ready: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "flotilla_controller_resource_ready",
			Help: "1 if the condition Ready of a Keyspace resource is true, and otherwise 0.",
		}, resource),
		expiry: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "flotilla_controller_certificate_expiry_timestamp_seconds",
			Help: "When the first certificate in a resource's Secrets expires.",
		}, resource),
		absent: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "flotilla_controller_record_without_resource",
			Help: "1 if a resource is absent, its deletion was not seen, and its certificates still work.",
		}, resource),
		lastPoll: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "flotilla_controller_last_poll_timestamp_seconds",
			Help: "When the cluster and the mounted files were last read without an error.",
		}),
		writes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_controller_writes_total",
			Help: "Writes to flotilla and to the API server, except Events and the Lease.",
		}, []string{"step"}),
	}
}

func (g *gauges) register(r prometheus.Registerer) {
	r.MustRegister(g.ready, g.expiry, g.absent, g.lastPoll, g.writes)
}

func (g *gauges) set(k *v1alpha1.Keyspace) {
	var ready float64
	if meta.IsStatusConditionTrue(k.Status.Conditions, conditionReady) {
		ready = 1
	}
	g.ready.WithLabelValues(k.Namespace, k.Name).Set(ready)
	if expiry := k.Status.CertificateExpiry; !expiry.IsZero() {
		g.expiry.WithLabelValues(k.Namespace, k.Name).Set(float64(expiry.Unix()))
	}
}

func (g *gauges) forget(resource types.NamespacedName) {
	g.ready.DeleteLabelValues(resource.Namespace, resource.Name)
	g.expiry.DeleteLabelValues(resource.Namespace, resource.Name)
}
