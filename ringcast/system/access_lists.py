"""Windows' access lists, which say who may use a file there; see `private`."""

import sys

if sys.platform == "win32":
    import ctypes
    import functools
    import os
    from ctypes import byref, c_void_p
    from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPWSTR

    from .win32 import check, close_handle, create_file, function, msvcrt

    _TRUSTED = frozenset({"S-1-5-18", "S-1-5-32-544", "S-1-3-4"})
    """The system and its administrators, who like root can take any file, and the alias for a file's owner."""

    _USE = 0x7 | 0xD0000000 | 0xC0000
    """The rights to read, write or append, the generic ones that include them, and those to change list or owner."""

    _ALLOWING = (0, 9)
    """The kinds of entries that grant rights on a file: a plain one, and one with a condition."""

    _INHERIT_ONLY = 0x8
    _TOKEN_QUERY = 0x8
    _TOKEN_USER = 1
    _FILE_OBJECT = 1
    _OWNER_AND_LIST = 0x5
    _READ_WRITE = 0xC0000000
    _SHARE_READ = 0x1
    _CREATE_NEW = 1

    _free = function("kernel32", "LocalFree", c_void_p, returns=c_void_p)
    _open_token = function("advapi32", "OpenProcessToken", HANDLE, DWORD, c_void_p)
    _read_token = function("advapi32", "GetTokenInformation", HANDLE, DWORD, c_void_p, DWORD, c_void_p)
    _print_id = function("advapi32", "ConvertSidToStringSidW", c_void_p, c_void_p)
    _look_up = function("advapi32", "LookupAccountSidW", LPCWSTR, *[c_void_p] * 6)
    _parse = function(
        "advapi32", "ConvertStringSecurityDescriptorToSecurityDescriptorW", LPCWSTR, DWORD, c_void_p, c_void_p
    )
    _read_security = function("advapi32", "GetSecurityInfo", HANDLE, DWORD, DWORD, *[c_void_p] * 5, returns=DWORD)
    _read_entry = function("advapi32", "GetAce", c_void_p, DWORD, c_void_p)

    class _Attributes(ctypes.Structure):
        _fields_ = (("length", DWORD), ("descriptor", c_void_p), ("is_inherited", BOOL))

    class _Entry(ctypes.Structure):
        """The start of an entry in a list. The id of its account follows."""

        _fields_ = (("kind", ctypes.c_ubyte), ("flags", ctypes.c_ubyte), ("size", ctypes.c_ushort), ("rights", DWORD))

    def _text_of(account: int | None) -> str:
        text = LPWSTR()
        check(_print_id(account, byref(text)))
        try:
            return str(text.value)
        finally:
            _free(text)

    def _name_of(account: int | None) -> str:
        name = ctypes.create_unicode_buffer(256)
        domain = ctypes.create_unicode_buffer(256)
        is_known = _look_up(None, account, name, byref(DWORD(256)), domain, byref(DWORD(256)), byref(DWORD()))
        return name.value if is_known else _text_of(account)

    @functools.cache
    def _user() -> str:
        """Return the id of the account that runs this process."""
        token = HANDLE()
        found = (c_void_p * 32)()
        check(_open_token(-1, _TOKEN_QUERY, byref(token)))
        try:
            check(_read_token(token, _TOKEN_USER, found, ctypes.sizeof(found), byref(DWORD())))
        finally:
            close_handle(token)
        return _text_of(found[0])

    def create(path: str) -> int:
        """Create a file whose list names this user alone, whatever its folder allows, and return its descriptor."""
        security = c_void_p()
        check(_parse(f"O:{_user()}D:P(A;;FA;;;{_user()})", 1, byref(security), None))
        try:
            attributes = _Attributes(ctypes.sizeof(_Attributes), security, False)
            handle = create_file(path, _READ_WRITE, _SHARE_READ, _CREATE_NEW, security=byref(attributes))
        finally:
            _free(security)
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)

    def strangers(descriptor: int) -> list[str]:
        """Return the names of the other accounts that own an open file, or may read or change it."""
        owner = c_void_p()
        entries = c_void_p()
        security = c_void_p()
        places = byref(owner), None, byref(entries), None, byref(security)
        if code := _read_security(msvcrt.get_osfhandle(descriptor), _FILE_OBJECT, _OWNER_AND_LIST, *places):
            raise ctypes.WinError(code)
        try:
            if not entries:  # as on a drive with FAT
                return ["Everyone"]
            accounts = [owner.value] if owner else []
            at = c_void_p()
            index = 0
            while _read_entry(entries, index, byref(at)) and at.value:
                entry = _Entry.from_address(at.value)
                index = index + 1
                if entry.kind in _ALLOWING and not entry.flags & _INHERIT_ONLY and entry.rights & _USE:
                    accounts.append(at.value + ctypes.sizeof(entry))
            return sorted({_name_of(one) for one in accounts if _text_of(one) not in {*_TRUSTED, _user()}})
        finally:
            _free(security)
