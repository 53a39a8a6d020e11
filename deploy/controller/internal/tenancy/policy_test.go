package tenancy

import (
	"math"
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"
)

func TestSizesMeanWhatTheyMeanInKubernetes(t *testing.T) {
	for text, shown := range map[string]string{
		"8G":         "8G",
		"500M":       "500M",
		"1T":         "1T",
		"1.5Gi":      "1536Mi",
		"2000k":      "2M",
		"1e9":        "1G",
		"8589934592": "8Gi",
		"100Pi":      "100Pi",
		"1000Mi":     "1000Mi",
	} {
		p, err := parsePolicy("default: {storage: " + text + "}")
		want := resource.MustParse(text)
		if got := p.fallback.storageBytes; err != nil || got != want.Value() || quantity(got) != shown {
			t.Errorf("%s: got %d, shown as %s, %v; want %d, shown as %s",
				text, got, quantity(got), err, want.Value(), shown)
		}
	}
}

func TestLimitsOfVersion04StillParse(t *testing.T) {
	for text, want := range map[string]int64{
		"9999Pi": math.MaxInt64,
		"99999P": math.MaxInt64,
		"1000.5": 1001,
		"64GiB":  64 << 30,
	} {
		p, err := parsePolicy("default: {storage: '" + text + "'}")
		if err != nil || p.fallback.storageBytes != want {
			t.Errorf("%s: got %d, %v; want %d", text, p.fallback.storageBytes, err, want)
		}
	}
}
