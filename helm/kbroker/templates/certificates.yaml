{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}

{{- if and $plan.signer (not .Values.tls.authoritySecret) }}
{{- /* Upgrades keep the authority and the client's certificate. scripts/prepare.py signs those of the brokers. */}}
{{- $authority := (lookup "v1" "Secret" .Release.Namespace $plan.signer).data }}
{{- if not $authority }}
  {{- $new := genCA (print $name " authority") 3650 }}
  {{- $authority = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-ca") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data: {{- toYaml $authority | nindent 2 }}
{{- if and $plan.issuesClient (eq $plan.certificates "chart") }}
{{- $trusted := get $authority "tls.crt" }}
{{- $client := (lookup "v1" "Secret" .Release.Namespace (print $name "-client")).data | default dict }}
{{- if ne (get $client "ca.crt") $trusted }}
  {{- $new := genSignedCert (print $name "-client") nil nil 3650 (buildCustomCert $trusted (get $authority "tls.key")) }}
  {{- $client = dict "ca.crt" $trusted "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-client") | nindent 2 }}
type: kubernetes.io/tls
data: {{- toYaml $client | nindent 2 }}
{{- end }}
{{- end }}

{{- if eq $plan.certificates "certManager" }}
{{- $names := dict }}
{{- range $plan.names }}
  {{- $field := regexMatch "^[0-9.]+$" . | ternary "ipAddresses" "dnsNames" }}
  {{- $_ := set $names $field (append (get $names $field | default list) .) }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ $plan.brokerSecret }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, server auth]
  {{- toYaml $names | nindent 2 }}
{{- if $plan.issuesClient }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kbroker.metadata" (list . "-client") | nindent 2 }}
spec:
  secretName: {{ $name }}-client
  commonName: {{ $name }}-client
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, client auth]
{{- end }}
{{- end }}
