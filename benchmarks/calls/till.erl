%% The loads of with_ringcast.py, on gen_server and supervisor. with_erlang.py starts this and sends it requests.
-module(till).
-behaviour(gen_server).
-export([main/1, start_link/0, init/1, handle_call/3, handle_cast/2]).

-define(GROUP, 100).

%% ---- the actor, and its supervisor ----

start_link() -> gen_server:start_link(?MODULE, till, []).

init(till) -> {ok, none};
init(supervisor) ->
    Child = #{id => till, start => {?MODULE, start_link, []}, restart => temporary},
    {ok, {#{strategy => simple_one_for_one}, [Child]}}.

price(Cents) when Cents >= 0 -> abs(Cents).

handle_call({charge, Cents}, _From, State) -> {reply, price(Cents), State};
handle_call({charge_later, Cents}, _From, State) ->
    erlang:yield(),
    {reply, price(Cents), State};
handle_call({ask_behind, Cents}, _From, State) -> {reply, gen_server:call(behind, {charge, Cents}), State};
handle_call({confirm, #{cents := Cents} = Order}, _From, State) ->
    price(Cents),
    {reply, Order, State};
handle_call(new, _From, State) -> {reply, new(), State}.

handle_cast({charge, Cents}, State) ->
    price(Cents),
    {noreply, State};
handle_cast({bounce, _Other, 0, Caller}, State) ->
    Caller ! arrived,
    {noreply, State};
handle_cast({bounce, Other, Left, Caller}, State) ->
    gen_server:cast(Other, {bounce, self(), Left - 1, Caller}),
    {noreply, State}.

new() ->
    {ok, Till} = gen_server:start(?MODULE, till, []),
    Till.

%% ---- the loads: each returns the function that one caller repeats ----

caller("plain", Till) -> fun() -> 7 = gen_server:call(Till, {charge, 7}) end;
caller("single", Till) -> caller("plain", Till);
caller("first", _Till) -> fun() -> 7 = gen_server:call(new(), {charge, 7}) end;
caller("suspends", Till) ->
    Own = gen_server:call(Till, new),
    fun() -> 7 = gen_server:call(Own, {charge_later, 7}) end;
caller("second", Till) ->
    Clerk = gen_server:call(Till, new),
    fun() -> 7 = gen_server:call(Clerk, {ask_behind, 7}) end;
caller("model", Till) ->
    Order = #{
        id => <<1:128>>, number => 1042, customer => <<"Ann Example">>, email => <<"ann@example.org">>,
        cents => 2450, weight => 0.75, is_paid => true, placed => {{2026, 1, 2}, {3, 4, 5}},
        tags => [<<"tea">>, <<"gift">>], note => undefined
    },
    fun() -> Order = gen_server:call(Till, {confirm, Order}) end;
caller("tell", Till) ->
    fun() ->
        repeat(?GROUP, fun() -> gen_server:cast(Till, {charge, 7}) end),
        7 = gen_server:call(Till, {charge, 7})
    end;
caller("tell-chain", Till) ->
    fun() ->
        gen_server:cast(Till, {bounce, behind, ?GROUP - 1, self()}),
        receive arrived -> ok end
    end;
caller("spawn", _Till) ->
    fun() ->
        {ok, Child} = supervisor:start_child(tills, []),
        7 = gen_server:call(Child, {charge, 7}),
        ok = supervisor:terminate_child(tills, Child)
    end.

repeat(0, _Call) -> ok;
repeat(Count, Call) ->
    Call(),
    repeat(Count - 1, Call).

%% ---- the requests ----

%% The argument is `local`, `server`, or the name of the server's node.
main([Role]) ->
    register(front, new()),
    register(behind, new()),
    {ok, _} = supervisor:start_link({local, tills}, ?MODULE, supervisor),
    Till = if Role =:= local; Role =:= server -> whereis(front); true -> rpc:call(Role, erlang, whereis, [front]) end,
    true = is_pid(Till),
    io:format("ready~n"),
    serve(Till, #{}).

%% A line names a load, its number of callers, and the calls of each. The answer is their time in microseconds.
serve(Till, Known) ->
    case io:fread("", "~s ~d ~d") of
        {ok, [Load, CallerCount, Calls]} ->
            Callers = case Known of
                #{Load := Found} -> Found;
                _ -> [caller(Load, Till) || _ <- lists:seq(1, CallerCount)]
            end,
            {Microseconds, _} = timer:tc(fun() -> run(Callers, Calls) end),
            io:format("~p~n", [Microseconds]),
            serve(Till, Known#{Load => Callers});
        _ -> halt()
    end.

run(Callers, Calls) ->
    Running = [spawn_monitor(fun() -> repeat(Calls, Call) end) || Call <- Callers],
    [normal = receive {'DOWN', Monitor, process, _, Reason} -> Reason end || {_, Monitor} <- Running].
