%% Erlang's side of the workloads, with gen_server and supervisor. OTP has no durable actors that move.
%% Node N listens on 127.0.0.N, all on one port, so that no name daemon is needed.
-module(with_erlang).
-export([main/1, listen/2, init/1, handle_call/3]).

init(mirror) -> {ok, none};
init(crew) -> {ok, {#{strategy => one_for_all}, []}}.

handle_call(Value, _From, State) -> {reply, Value, State}.

main([Work, Scale]) ->
    logger:set_primary_config(level, none),
    listen(1, list_to_atom(integer_to_list(rand:uniform(1 bsl 100)))),
    work(Work, list_to_float(Scale)),
    halt().

work("records", _Scale) ->
    Mirror = mirror(join(2)),
    Records = [{record, N, <<"item ", (integer_to_binary(N))/binary>>, N / 4, true} || N <- lists:seq(0, 999)],
    Echo = fun(_) -> Records = gen_server:call(Mirror, Records) end,
    report("1,000 records, there and back", "us each", each(200, Echo) / 1000);
work("crowd", Scale) ->
    Start = fun(_) -> gen_server:call(mirror(node()), first) end,
    Half = round(50000 * Scale),
    [_, Few, _, Many] = [each(Count, Start) || Count <- [500, 1000, Half, Half]],
    report(io_lib:format("a new actor among ~b, against 1,000", [2 * Half]), "x", Many / Few);
work("spawning", Scale) ->
    Count = round(100000 * Scale),
    {ok, Crew} = supervisor:start_link(?MODULE, crew),
    Spec = #{start => {gen_server, start_link, [?MODULE, mirror, []]}},
    Add = fun(Id) -> {ok, _} = supervisor:start_child(Crew, Spec#{id => Id}) end,
    report("start_child, on one node", "/s", 1.0e6 / each(Count, Add)),
    {ok, Victim} = Add(victim),
    Restart = fun(_) -> gen_server:stop(Victim), timer:sleep(1), supervisor:count_children(Crew) end,
    report("one_for_all restart on one node, per 100,000 children", "s", each(1, Restart) / Count / 10);
work("membership", Scale) ->
    join(2),
    Mirror = mirror(node()),
    Caller = self(),
    spawn(fun() -> join(3), timer:sleep(500), Caller ! joined end),
    report("longest call while a node joins", "ms", longest(Mirror, 0.0) / 1000),
    statistics(runtime),
    Elapsed = each(1, fun(_) -> timer:sleep(round(5000 * Scale)) end),
    report("an idle node of three", "% of a core", element(2, statistics(runtime)) * 1.0e5 / Elapsed).

listen(N, Cookie) ->
    application:set_env(kernel, inet_dist_use_interface, {127, 0, 0, N}),
    {ok, _} = net_kernel:start([list_to_atom("peer@127.0.0." ++ integer_to_list(N)), longnames]),
    erlang:set_cookie(Cookie),
    node().

join(N) ->
    {ok, Peer, _} = peer:start(#{connection => standard_io}),
    Node = peer:call(Peer, ?MODULE, listen, [N, erlang:get_cookie()]),
    pong = net_adm:ping(Node),
    Node.

mirror(Node) ->
    {ok, Mirror} = erpc:call(Node, gen_server, start, [?MODULE, mirror, []]),
    Mirror.

longest(Mirror, Longest) ->
    receive joined -> Longest
    after 1 -> longest(Mirror, max(Longest, each(1, fun(N) -> gen_server:call(Mirror, N) end)))
    end.

%% Returns the mean microseconds of Count calls.
each(Count, Call) -> element(1, timer:tc(lists, foreach, [Call, lists:seq(1, Count)])) / Count.

report(Name, Unit, Value) -> io:format("~s|~s|~f~n", [Name, Unit, Value]).
