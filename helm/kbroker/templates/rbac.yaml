{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $account := dict "kind" "ServiceAccount" "name" (include "kbroker.serviceAccount" .) "namespace" .Release.Namespace }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $account.name }}
  namespace: {{ quote $account.namespace }}
  {{- include "kbroker.marks" (list . dict .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
{{- if and .Values.rbac.create $plan.readsService }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
    resourceNames:
      {{- range $pod, $_ := $plan.pods }}
      - {{ $pod }}-external
      {{- end }}
      {{- if eq $plan.external "SharedLoadBalancer" }}
      - {{ $name }}-external
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{{ toJson $account }}]
{{- end }}
{{- if and .Values.rbac.create $plan.readsNode }}
{{- $role := printf "%s.%s" $name .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  {{- include "kbroker.marks" (list . dict dict) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  {{- include "kbroker.marks" (list . dict dict) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects: [{{ toJson $account }}]
{{- end }}
