{{- /* step-ca's template for every provisioner of a flotilla cluster: see docs/renewal.md. */ -}}
{{- /* The provisioner's data gives the uri, and for a node its hosts. A request cannot change them. */ -}}
{
  "subject": {{ toJson .Subject }},
  "sans": [
    {"value": {{ toJson .uri }}}
    {{- range .hosts }},
    {"value": {{ toJson . }}}
    {{- end }}
  ],
  "keyUsage": ["digitalSignature"],
  "extKeyUsage": ["clientAuth"{{ if .hosts }}, "serverAuth"{{ end }}]
}
