{{/*
What a broker's container gets from outside, for the job that checks its options: see scripts/options.py.

env, envFrom, volumes, volumeMounts   additions to the job's pod. No secret or ConfigMap keeps that pod from starting
sources   each secret and ConfigMap of a broker's pod: `what` it is, the `folder` in which the job sees it, its `files` by key,
          the `paths` at which a broker sees it, and whether it `isNeeded` before the change
unseen    the paths of the other volumes, which may be in use or need a broker's identity. The job does not mount them
*/}}
{{- define "kbroker.brokerInputs" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $pod := (include "kbroker.brokerTemplate" . | fromYaml).spec }}
{{- $broker := first $pod.containers }}
{{- $kinds := dict "secretKeyRef" "secret" "secretRef" "secret" "configMapKeyRef" "configMap" "configMapRef" "configMap" }}

{{- /* By the name of a volume, or by a variable's source: the kind, and the fields of a source of a projected volume. */}}
{{- $found := dict }}
{{- range $volume := $pod.volumes }}
  {{- range $kind, $source := pick $volume "secret" "configMap" }}
    {{- $_ := set $found $volume.name (merge (dict "kind" $kind "name" ($source.secretName | default $source.name)) (pick $source "items" "optional")) }}
  {{- end }}
{{- end }}
{{- range concat $pod.containers ($pod.initContainers | default list) }}
  {{- range concat (.env | default list) (.envFrom | default list) }}
    {{- range $field, $source := pick (.valueFrom | default .) "secretKeyRef" "secretRef" "configMapKeyRef" "configMapRef" }}
      {{- $each := merge (dict "kind" (get $kinds $field)) (pick $source "name" "optional") }}
      {{- with $source.key }}{{ $_ := set $each "items" (list (dict "key" . "path" .)) }}{{ end }}
      {{- $_ := set $found (toJson $each) $each }}
      {{- $_ := set $source "optional" true }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $made := list $plan.secrets.authority $plan.secrets.users (and $plan.issuesClient (print $name "-client")) }}
{{- range $plan.orders }}{{ $made = append $made .secret }}{{ end }}
{{- $made = concat $made (regexFindAll "[a-z0-9.-]+" (tpl (toYaml (.Values.extraDeploy | default list)) .) -1) }}
{{- $volumes := list }}
{{- $mounts := list }}
{{- $sources := list }}
{{- $byName := dict }}
{{- range $volume, $_ := $found }}
  {{- $own := printf "input-%d" (len $volumes) }}
  {{- $source := dict .kind (set (pick . "name" "items") "optional" true) }}
  {{- $volumes = append $volumes (dict "name" $own "projected" (dict "sources" (list $source))) }}
  {{- $mounts = append $mounts (dict "name" $own "mountPath" (print "/mnt/" $own) "readOnly" true) }}
  {{- $files := dict }}
  {{- range .items }}{{ $_ := set $files .key .path }}{{ end }}
  {{- $each := dict "what" (print .kind " " .name) "folder" (print "/mnt/" $own) "files" $files "paths" list }}
  {{- $sources = append $sources (set $each "isNeeded" (not (or .optional (has .name $made)))) }}
  {{- $_ := set $byName $volume (list $own $each) }}
{{- end }}

{{- $unseen := list }}
{{- range $broker.volumeMounts }}
  {{- if hasKey $byName .name }}
    {{- $source := get $byName .name | last }}
    {{- $_ := set $source "paths" (append $source.paths .mountPath) }}
    {{- $mounts = append $mounts (merge (dict "name" (get $byName .name | first) "readOnly" true) (pick . "mountPath" "subPath")) }}
  {{- else if eq .name "chart" }}
    {{- $mounts = append $mounts . }}
  {{- else if and (has .name (list "pod" "tmp")) (has .mountPath (list "/mnt/pod" "/tmp")) }}
    {{- $volumes = append $volumes (dict "name" .name "emptyDir" (dict "medium" "Memory" "sizeLimit" "16Mi")) }}
    {{- $mounts = append $mounts (pick . "name" "mountPath") }}
  {{- else }}
    {{- $unseen = append $unseen .mountPath }}
  {{- end }}
{{- end }}

{{- $env := list }}
{{- range $broker.env }}
  {{- with (.valueFrom).resourceFieldRef }}{{ $_ := unset . "containerName" }}{{ end }}
  {{- /* The job's pod has other labels and annotations, and POD_NAMESPACE already. */}}
  {{- if not (or (contains "[" (((.valueFrom).fieldRef).fieldPath | default "")) (eq .name "POD_NAMESPACE")) }}
    {{- $env = append $env . }}
  {{- end }}
{{- end }}
{{- dict "env" $env "envFrom" ($broker.envFrom | default list) "volumes" $volumes "volumeMounts" $mounts "sources" $sources "unseen" $unseen | toYaml }}
{{- end }}
