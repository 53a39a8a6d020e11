package helm

import (
	"context"
	"errors"
	"maps"
)

// InstanceLabel is the Kubernetes label whose value is the name of the Helm release.
const InstanceLabel = "app.kubernetes.io/instance"

// Labels returns the labels of every object that belongs to a release. The manual's instructions
// for uninstalling delete objects by these labels.
func Labels(release string) map[string]string {
	return map[string]string{"app.kubernetes.io/name": "flotilla", InstanceLabel: release}
}

// KeepAnnotations returns the annotations that stop Argo CD from deleting an object.
//
// Some objects of a release are not in the chart's templates, because the chart's jobs or
// Kubernetes create them. Examples are the Secrets with certificates, and the nodes' volume claims.
// They still have the release's Labels. Argo CD can be set to recognise a release's objects by
// label. It then takes such an object for a leftover, and deletes (prunes) it. It also deletes the
// object together with the Application, which is its resource for the release.
//
// The functions below add the annotations to existing objects. They find the release's pods in the
// roster (roster.go).
func KeepAnnotations() map[string]string {
	return map[string]string{
		"argocd.argoproj.io/sync-options":    "Prune=false,Delete=false",
		"argocd.argoproj.io/compare-options": "IgnoreExtraneous",
	}
}

// keepSecrets adds the KeepAnnotations to the Secrets that an earlier version has written without
// them. It does nothing if the release names an Issuer, because cert-manager then writes the
// Secrets and annotates them itself.
func (r *Release) keepSecrets(ctx context.Context, podRoster *roster) error {
	if r.Issuer.Name != "" {
		return nil
	}
	err := r.keep(ctx, secretKind, r.caSecretName())
	for _, c := range r.allCertificates(podRoster) {
		err = errors.Join(err, r.keep(ctx, secretKind, c.secret))
	}
	return err
}

// keepClaims adds the KeepAnnotations to the PersistentVolumeClaims of the nodes. The annotations
// cannot be added to the StatefulSet's template for claims, because Kubernetes allows no change of
// that template. A failure is only logged, because the job may still run with the Role of an
// earlier chart, which gives no access to claims.
func (r *Release) keepClaims(ctx context.Context, podRoster *roster) {
	for ordinal := range podRoster.IDs {
		if err := r.keep(ctx, claimKind, r.claim(ordinal)); err != nil {
			r.Log.Warn("Argo CD may delete this volume with the Application", "error", err)
		}
	}
}

// keep adds the missing KeepAnnotations to an object. It does nothing if the object does not exist,
// or does not have this release's label.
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
