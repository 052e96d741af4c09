---
- name: Upload the package
  ansible.builtin.copy:
    src: "{{ quorate_package }}"
    dest: /var/cache/quorate.{{ 'deb' if quorate_is_deb else 'tar.gz' }}
    mode: "0644"

- name: Install the Debian package
  ansible.builtin.apt:
    deb: /var/cache/quorate.deb
    allow_downgrade: true
  when: quorate_is_deb

- name: Install the tarball
  when: not quorate_is_deb
  block:
    - name: Create the user
      ansible.builtin.user:
        name: quorate
        system: true
        home: "{{ quorate_data_dir }}"
        create_home: false
        shell: /usr/sbin/nologin

    - name: Unpack the tarball
      ansible.builtin.unarchive:
        src: /var/cache/quorate.tar.gz
        remote_src: true
        dest: /usr/local
        extra_opts: [--strip-components=1]
