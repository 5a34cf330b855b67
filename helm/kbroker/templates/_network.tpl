{{/*
Takes (list ROOT INSTALLED AUTHENTICATES): decides who may connect to the brokers, the registry and the console.
The next upgrade reads the result from cluster.json, and keeps it unless a value asks for a change.

admits          all; namespace: its pods and clientsFrom; labelled: the pods with the client label and clientsFrom
peers           a hash of clientsFrom, or "" without any
openConsole     whether the console admits every source, whatever `admits` says
guessesAdmits,  whether that part is the default of a new release. `helm template` gets it for a running release too, which
guessesConsole  scripts/protections.py checks
*/}}
{{- define "kbroker.network" -}}
{{- $root := first . }}
{{- $installed := index . 1 }}
{{- $name := include "kbroker.fullname" $root }}
{{- $policy := $root.Values.networkPolicy }}
{{- $hasConsole := ($root.Values.console).enabled | default false }}
{{- $peers := empty $policy.clientsFrom | ternary "" (toJson $policy.clientsFrom | sha256sum | trunc 16 | print "h") }}

{{- $old := $installed.network }}
{{- if and $installed (not $old) $policy.enabled }}
  {{- /* Charts before 0.26 recorded nothing, ignored clientsFrom by itself, and had no policy for the console. */}}
  {{- $rule := lookup "networking.k8s.io/v1" "NetworkPolicy" $root.Release.Namespace $name | dig "spec" "ingress" (list dict) | first }}
  {{- $console := and $hasConsole $rule.from (lookup "apps/v1" "Deployment" $root.Release.Namespace (print $name "-console")) }}
  {{- $old = dict "admits" (empty $rule.from | ternary "all" "labelled") "peers" $peers "openConsole" (not (empty $console)) }}
{{- end }}

{{- $admits := "all" }}
{{- $guessesAdmits := false }}
{{- if not $policy.enabled }}
{{- else if kindIs "bool" $policy.allowExternal }}
  {{- $admits = $policy.allowExternal | ternary "all" "labelled" }}
{{- else if $old }}
  {{- $admits = and (eq $old.admits "all") (not (has $peers (list "" $old.peers))) | ternary "namespace" $old.admits }}
{{- else }}
  {{- $admits = and (last .) (not $peers) | ternary "all" "namespace" }}
  {{- $guessesAdmits = true }}
{{- end }}

{{- $isChosen := kindIs "bool" $policy.allowExternalConsole }}
{{- $openConsole := and $hasConsole ($isChosen | ternary $policy.allowExternalConsole ($old).openConsole) }}
{{- dict "admits" $admits "peers" $peers "openConsole" (not (empty $openConsole)) "guessesAdmits" $guessesAdmits
  "guessesConsole" (and $hasConsole (ne $admits "all") (not $isChosen) (not $old))
  | toYaml }}
{{- end }}
