{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}

{{- range $suffix, $order := $plan.orders }}
{{- $names := dict }}
{{- range .names }}
  {{- $field := regexMatch "^[0-9.]+$" . | ternary "ipAddresses" "dnsNames" }}
  {{- $_ := set $names $field (append (get $names $field | default list) .) }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kbroker.metadata" (list $ $suffix) | nindent 2 }}
spec:
  secretName: {{ .secret }}
  issuerRef: {{ toJson .issuerRef }}
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, server auth]
  {{- toYaml $names | nindent 2 }}
{{- end }}
{{- if eq $plan.issuesClient "certManager" }}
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
