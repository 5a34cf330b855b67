{{- /* Takes (list SERVICE_VALUES INDEX): the fields of a load balancer. */}}
{{- define "kbroker.loadBalancer" -}}
{{- $service := first . -}}
type: LoadBalancer
externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
{{- if $service.loadBalancerIPs }}
loadBalancerIP: {{ index $service.loadBalancerIPs (last .) }}
{{- end }}
{{- with $service.loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson . }}
{{- end }}
{{- with $service.loadBalancerClass }}
loadBalancerClass: {{ quote . }}
{{- end }}
{{- end }}

{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $service := .Values.externalAccess.service }}
{{- $shared := eq $plan.external "SharedLoadBalancer" }}
{{- range $id := until (len $plan.pods) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $annotations := $service.annotations | default dict }}
  {{- if lt $id (len ($service.brokerAnnotations | default list)) }}
    {{- $annotations = merge (dict) (index $service.brokerAnnotations $id) $annotations }}
  {{- end }}
  {{- include "kbroker.metadata" (list $ (printf "-%d-external" $id) dict (and (not $shared) $annotations)) | nindent 2 }}
spec:
  {{- if $shared }}
  type: ClusterIP
  {{- else if eq $plan.external "NodePort" }}
  type: NodePort
  externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
  {{- else }}
  {{- include "kbroker.loadBalancer" (list $service $id) | nindent 2 }}
  {{- end }}
  {{- /* No other pod can stand in for this one, so readiness would only prolong a restart. */}}
  publishNotReadyAddresses: true
  selector:
    {{- include "kbroker.selector" (list $ "broker") | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "kbroker.fullname" $ }}-{{ $id }}
  ports:
    - name: tcp-external
      port: {{ $service.port }}
      targetPort: external
      {{- with $service.nodePorts }}
      nodePort: {{ index . $id }}
      {{- end }}
{{- end }}
{{- if $shared }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kbroker.metadata" (list . "-external" dict $service.annotations) | nindent 2 }}
spec:
  {{- include "kbroker.loadBalancer" (list $service 0) | nindent 2 }}
  selector: {{- include "kbroker.selector" (list . "router") | nindent 4 }}
  ports:
    - {name: tcp-external, port: {{ $service.port }}, targetPort: external}
{{- end }}
