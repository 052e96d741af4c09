---
quorate:
  hosts:
    db1.example.com: {quorate_zone: a}
    db2.example.com: {quorate_zone: b}
    db3.example.com: {quorate_zone: c}
  vars:
    quorate_package: "{{ inventory_dir }}/../../target/dist/quorate_0.5.0_amd64.deb"
