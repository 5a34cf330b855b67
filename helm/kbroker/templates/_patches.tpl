{{/* Takes (list ROOT KIND TEXT): the template of a pod, with podPatches.KIND merged into it. */}}
{{- define "kbroker.patched" -}}
{{- $kind := index . 1 }}
{{- $pod := last . | fromYaml }}
{{- with $pod.Error }}{{ fail (printf "the values make the pod `%s` invalid: %s" $kind .) }}{{ end }}
{{- with get ((first .).Values.podPatches | default dict) $kind }}
  {{- include "kbroker.merge" (list $pod (deepCopy .)) }}
  {{- $names := list }}
  {{- range concat $pod.spec.containers ($pod.spec.initContainers | default list) }}
    {{- if .image }}{{ $names = append $names .name }}{{ end }}
  {{- end }}
  {{- range concat $pod.spec.containers ($pod.spec.initContainers | default list) }}
    {{- if not .image }}
      {{- fail (printf "podPatches.%s: there is no container %v. Use one of %s, or specify an image to add a new container" $kind .name (join ", " $names)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toYaml $pod }}
{{- end }}

{{/*
Takes (list MAP PATCH), changes MAP, and renders nothing. Maps are merged, and null removes a field. The entries of a list
are merged by their name, volumeMounts by their path. A list without these is replaced.
*/}}
{{- define "kbroker.merge" -}}
{{- $map := first . }}
{{- range $field, $new := last . }}
  {{- $old := get $map $field }}
  {{- $key := eq $field "volumeMounts" | ternary "mountPath" "name" }}
  {{- if kindIs "invalid" $new }}
    {{- $_ := unset $map $field }}
  {{- else if and (kindIs "map" $old) (kindIs "map" $new) }}
    {{- include "kbroker.merge" (list $old $new) }}
  {{- else if and (kindIs "slice" $old) (kindIs "slice" $new) $new (kindIs "map" (first $new)) (hasKey (first $new) $key) }}
    {{- range $entry := $new }}
      {{- $isKnown := false }}
      {{- range $old }}
        {{- if eq (toString (get . $key)) (toString (get $entry $key)) }}
          {{- include "kbroker.merge" (list . $entry) }}
          {{- $isKnown = true }}
        {{- end }}
      {{- end }}
      {{- if not $isKnown }}{{ $old = append $old $entry }}{{ end }}
    {{- end }}
    {{- $_ := set $map $field $old }}
  {{- else }}
    {{- $_ := set $map $field $new }}
  {{- end }}
{{- end }}
{{- end }}
