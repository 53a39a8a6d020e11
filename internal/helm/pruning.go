package helm

import (
	"context"
	"errors"
	"maps"
)

// InstanceLabel has the name of the release.
const InstanceLabel = "app.kubernetes.io/instance"

// Labels returns the labels of every object in a release's namespace. The manual's uninstall
// deletes objects by these labels.
func Labels(release string) map[string]string {
	return map[string]string{"app.kubernetes.io/name": "flotilla", InstanceLabel: release}
}

// KeepAnnotations returns the annotations for an object that has Labels but is not in the chart's
// templates. If Argo CD tracks by label, it takes such an object for a leftover of the release.
// Without the annotations it would prune the object, and delete it with the Application.
func KeepAnnotations() map[string]string {
	return map[string]string{
		"argocd.argoproj.io/sync-options":    "Prune=false,Delete=false",
		"argocd.argoproj.io/compare-options": "IgnoreExtraneous",
	}
}

// keepSecrets adds the KeepAnnotations to the Secrets that an earlier version has written without
// them. If an Issuer is named, cert-manager writes the Secrets and annotates them itself.
func (r *Release) keepSecrets(ctx context.Context, list *roster) error {
	if r.Issuer.Name != "" {
		return nil
	}
	err := r.keep(ctx, secretKind, r.caSecretName())
	for _, c := range r.allCertificates(list) {
		err = errors.Join(err, r.keep(ctx, secretKind, c.secret))
	}
	return err
}

// keepClaims adds the KeepAnnotations to the PersistentVolumeClaims of the nodes. The annotations
// cannot be added to the StatefulSet's template for claims, because Kubernetes allows no change of
// that template. A failure is only logged, because the Role of an earlier chart has no rights
// to claims.
func (r *Release) keepClaims(ctx context.Context, list *roster) {
	for ordinal := range list.IDs {
		if err := r.keep(ctx, claimKind, r.claim(ordinal)); err != nil {
			r.Log.Warn("Argo CD may delete this volume with the Application", "error", err)
		}
	}
}

// keep adds the KeepAnnotations that an object lacks, if it exists and has the release's label.
func (r *Release) keep(ctx context.Context, kind Kind, name string) error {
	var object struct {
		Metadata struct{ Labels, Annotations map[string]string }
	}
	if err := r.API.Get(ctx, kind, name, &object); errors.Is(err, ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	lacking := KeepAnnotations()
	maps.DeleteFunc(lacking, func(key, _ string) bool {
		return object.Metadata.Annotations[key] != ""
	})
	if len(lacking) == 0 || object.Metadata.Labels[InstanceLabel] != r.Name {
		return nil
	}
	return r.API.Annotate(ctx, kind, name, lacking)
}
