# shellcheck shell=bash
# Bad values are refused, and good ones choose the right objects. No pod runs.

render() { helm template flotilla deploy/helm/flotilla "$@"; }
kinds() { render "$@" | sed -n 's/^kind: //p' | sort -u | xargs; }

step "bad values are refused"
says 'replicas.: minimum' render --set replicas=0
says "'replica' not allowed" render --set replica=5
says 'keyspaces/0' render --set 'keyspaces={Team_A}'
says 'the chart sets this flag itself' render --set settings.bootstrap=true
says 'one missed weekly renewal' render --set certificates.validityDays=7,controller.enabled=false
says 'sets FLOTILLA_NODE_ID itself' render --set 'extraEnv[0].name=FLOTILLA_NODE_ID'
says 'set serviceAccount.create' render --set serviceAccount.annotations.role=backup
says 'shop/storage' render --set controller.limits.namespaces.shop.storage=lots
says "'size' not allowed" render --set controller.limits.default.size=1Gi
says 'controller/compaction' render --set controller.compaction=hourly
says '/disaster' render --set disaster=prepare

step "values choose the objects"
says '^ClusterRole ClusterRoleBinding ConfigMap CustomResourceDefinition Deployment Job ' kinds
says '^ClusterRole ClusterRoleBinding ConfigMap CustomResourceDefinition Deployment Job ' kinds --set controller=null
says '^ConfigMap Deployment Job ' kinds --set 'controller.watchNamespaces={shop},controller.crd=false'
says '^CronJob Job ' kinds --set controller.enabled=false
says ' CronJob ' kinds --set certificates.renewSchedule=@daily
says 'compaction=off$' render --values - <<<'controller: {compaction: off}'
says 'compaction=24 revisions$' render --values - <<<'controller: {compaction: 24 revisions}'
says 'https://docs.example/troubleshooting' render --set monitoring.rules=true,monitoring.docsURL=https://docs.example/

step "the values that start a job also change an object that is no hook, for Argo CD"
says 'flotilla.dev/disaster: "recover --confirm=1"' render --no-hooks --set 'disaster=recover --confirm=1'
says 'flotilla.dev/upgrade-level: "5"' render --no-hooks --set upgradeLevel=5

step "the default limits follow the volumes, and those that are set stay"
limits() { render --show-only templates/controller.yaml "$@" | sed -n 's/^data: //p' | jq -r '."limits.json" | fromjson | .default | "\(.storage) \(.quota)"'; }
says '^12288Mi 3072Mi$' limits
says '^12288Mi 3072Mi$' limits --set controller=null
says '^122880Mi 18432Mi$' limits --set storage.size=100Gi,replicas=5
says '^6144Mi 2048Mi$' limits --set storage.size=1.5G,replicas=1
says '^12288Mi 1Gi$' limits --set controller.limits.default.quota=1Gi
says '^64Gi null$' limits --set controller.limits.default.storage=64Gi
says '^0 null$' limits --set controller.limits.default.storage=0

step "the pods of all jobs take the value jobs"
render --set jobs.podLabels.team=a,jobs.podAnnotations.mesh=off,jobs.resources.limits.cpu=77m,certificates.renewSchedule=@daily >jobs.yaml
for wanted in '"team":"a"' '"mesh":"off"' '"cpu":"77m","memory":"'; do
	says "^$(grep -cE '^kind: (Cron)?Job$' jobs.yaml)\$" grep -c "$wanted" jobs.yaml
done
says '"memory":"256Mi"' render --set jobs=null
says '"memory":"512Mi"' render --show-only templates/controller-uninstall.yaml
says '"memory":"1Gi"' render --show-only templates/controller-uninstall.yaml --set jobs.resources.limits.memory=1Gi

step "a copy of the chart's folder renders"
cp -r deploy/helm/flotilla copy
says FlotillaControllerDown helm template flotilla copy --set monitoring.rules=true,monitoring.dashboard=true
helm lint copy
