package tenancy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	kube "sigs.k8s.io/controller-runtime/pkg/client"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// The fake client knows every kind, so this test has a real one, and a server without any
// API group.
func TestUninstallNeedsNoDefinition(t *testing.T) {
	scheme := runtime.NewScheme()
	v1alpha1.AddToScheme(scheme)
	for status, wantFailure := range map[int]bool{http.StatusNotFound: false, http.StatusForbidden: true} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/api" || r.URL.Path == "/apis" {
				fmt.Fprint(w, "{}")
			} else {
				w.WriteHeader(status)
			}
		}))
		defer server.Close()
		api, err := kube.New(&rest.Config{Host: server.URL}, kube.Options{Scheme: scheme})
		if err != nil {
			t.Fatal(err)
		}
		if err := RemoveFinalizers(t.Context(), api, Release{"system", "flotilla"}, ""); (err != nil) != wantFailure {
			t.Errorf("with the status %d: got %v, want a failure: %v", status, err, wantFailure)
		}
	}
}
